package agent

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/internal/textfile"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

const (
	syncInterval  = 10 * time.Second
	renewInterval = 10 * time.Minute
	renewTimeout  = time.Minute
)

// keepCertificates fetches revocations and renews this host's certificates until the agent stops.
func (a *Agent) keepCertificates() {
	var reached []member.Member
	var nextRenewal time.Time
	retry := syncInterval
	for tick, due := time.Tick(syncInterval), true; ; {
		changed := a.group.Changed()
		live := slices.DeleteFunc(a.group.Members(), func(m member.Member) bool { return m.Role != trust.RoleCoordinator || m.Status != member.Alive })
		if len(live) > 0 && (due || !slices.Equal(live, reached)) {
			reached = live
			a.syncRevocations(live)
			a.saveSeeds()
			if time.Now().After(nextRenewal) {
				if err := a.renewCertificates(live); err == nil {
					retry = syncInterval
				} else if a.alive.Err() == nil {
					a.logger.Warn("failed to renew a certificate", keyError, err)
					nextRenewal, retry = time.Now().Add(retry/2), min(2*retry, renewInterval)
				}
			}
		}
		select {
		case <-a.alive.Done():
			return
		case <-changed:
			due = false
		case <-tick:
			due = true
		}
	}
}

// syncRevocations asks every coordinator, because a removed one would not report its own revocation.
func (a *Agent) syncRevocations(coordinators []member.Member) {
	ctx, cancel := context.WithTimeout(a.alive, syncInterval)
	defer cancel()
	credentials := a.config.Credentials
	list, _ := credentials.Revocations()
	leaf, _ := credentials.Chain()
	var calls sync.WaitGroup
	for _, m := range coordinators {
		calls.Go(func() {
			conn, err := a.coordinators.connect(m)
			if err != nil {
				return
			}
			resp, err := migratev1.NewEnrollmentClient(conn).Sync(ctx, &migratev1.SyncRequest{RevocationsDigest: list.Digest(), Expires: leaf.NotAfter.Unix()})
			if err != nil {
				return // the coordinator is unavailable, or predates revocation
			}
			if err := credentials.Revoke(resp.GetRevocations()); err != nil {
				a.logger.Warn("failed to save revocations", keyError, err)
			}
			a.group.DropRevoked()
			a.coordinators.closeRemoved()
		})
	}
	calls.Wait()
}

// closeRemoved closes the connections to coordinators that are no longer members.
func (c *coordinators) closeRemoved() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name, l := range c.open {
		if _, ok := c.group.Member(trust.RoleCoordinator, name); !ok {
			l.conn.Close()
			delete(c.open, name)
		}
	}
}

func (a *Agent) renewCertificates(coordinators []member.Member) error {
	var errs []error
	for _, path := range a.config.Renew {
		claims, err := trust.LoadClaims(path)
		if err == nil && time.Now().After(claims.RenewAt()) {
			for _, m := range coordinators {
				if err = a.renewCertificate(m, path); err == nil {
					a.logger.Info("certificate renewed", "path", path)
					break
				}
			}
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, fmt.Errorf("renewing %s: %w", path, err))
		}
	}
	return errors.Join(errs...)
}

func (a *Agent) renewCertificate(coordinator member.Member, path string) error {
	ctx, cancel := context.WithTimeout(a.alive, renewTimeout)
	defer cancel()
	old, readErr := os.ReadFile(path)
	conn, err := a.coordinators.connect(coordinator)
	if err := cmp.Or(readErr, err); err != nil {
		return err
	}
	// The file may also hold a private key, which must be neither sent nor overwritten.
	if bytes.Count(textfile.Decode(old), []byte("-----BEGIN")) != 1 {
		return errors.New("the file must contain only the certificate")
	}
	resp, err := migratev1.NewEnrollmentClient(conn).Renew(ctx, &migratev1.RenewRequest{Certificate: old})
	if err != nil {
		return err
	}
	if _, err := a.config.Credentials.Verify(resp.GetCertificate()); err != nil {
		return fmt.Errorf("the new certificate is unusable: %w", err)
	}
	return atomicfile.Write(path, resp.GetCertificate(), 0o644)
}
