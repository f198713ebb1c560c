package uplink

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/cluster/logline"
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
func (c *Coordinators) keepCertificates() {
	var reached []member.Member
	var nextRenewal time.Time
	retry := syncInterval
	for tick, due := time.Tick(syncInterval), true; ; {
		changed := c.group.Changed()
		live := c.alive()
		if len(live) > 0 && (due || !slices.Equal(live, reached)) {
			reached = live
			c.syncRevocations(live)
			c.saveSeeds()
			if time.Now().After(nextRenewal) {
				if err := c.renewCertificates(live); err == nil {
					retry = syncInterval
				} else if c.daemon.Alive.Err() == nil {
					c.daemon.Log.Warn("failed to renew a certificate", logline.KeyError, err)
					nextRenewal, retry = time.Now().Add(retry/2), min(2*retry, renewInterval)
				}
			}
		}
		select {
		case <-c.daemon.Alive.Done():
			return
		case <-changed:
			due = false
		case <-tick:
			due = true
		}
	}
}

// syncRevocations asks every coordinator, because a removed one would not report its own revocation.
func (c *Coordinators) syncRevocations(coordinators []member.Member) {
	ctx, cancel := context.WithTimeout(c.daemon.Alive, syncInterval)
	defer cancel()
	credentials := c.config.Credentials
	list, _ := credentials.Revocations()
	leaf, _ := credentials.Chain()
	var calls sync.WaitGroup
	for _, m := range coordinators {
		calls.Go(func() {
			conn, err := c.connect(m)
			if err != nil {
				return
			}
			resp, err := migratev1.NewEnrollmentClient(conn).Sync(ctx, &migratev1.SyncRequest{RevocationsDigest: list.Digest(), Expires: leaf.NotAfter.Unix()})
			if err != nil {
				return // the coordinator is unavailable, or predates revocation
			}
			if err := credentials.Revoke(resp.GetRevocations()); err != nil {
				c.daemon.Log.Warn("failed to save revocations", logline.KeyError, err)
			}
			c.group.DropRevoked()
			c.closeRemoved()
		})
	}
	calls.Wait()
}

// closeRemoved closes the connections to coordinators that are no longer members.
func (c *Coordinators) closeRemoved() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name, l := range c.open {
		if _, ok := c.group.Member(trust.RoleCoordinator, name); !ok {
			l.conn.Close()
			delete(c.open, name)
		}
	}
}

func (c *Coordinators) renewCertificates(coordinators []member.Member) error {
	var errs []error
	for _, path := range c.config.Renew {
		claims, err := trust.LoadClaims(path)
		if err == nil && time.Now().After(claims.RenewAt()) {
			for _, m := range coordinators {
				if err = c.renewCertificate(m, path); err == nil {
					c.daemon.Log.Info("certificate renewed", "path", path)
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

func (c *Coordinators) renewCertificate(coordinator member.Member, path string) error {
	ctx, cancel := context.WithTimeout(c.daemon.Alive, renewTimeout)
	defer cancel()
	old, readErr := os.ReadFile(path)
	conn, err := c.connect(coordinator)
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
	if _, err := c.config.Credentials.Verify(resp.GetCertificate()); err != nil {
		return fmt.Errorf("the new certificate is unusable: %w", err)
	}
	return atomicfile.Write(path, resp.GetCertificate(), 0o644)
}

// SavedSeeds returns the gossip addresses of the coordinators in the previous run. With
// them, an agent finds coordinators that joined after its configuration was written.
func SavedSeeds(file string) []string {
	content, _ := os.ReadFile(file) // the configured seeds remain
	return strings.Fields(string(content))
}

func (c *Coordinators) saveSeeds() {
	if c.config.SeedsFile == "" {
		return
	}
	var seeds []string
	for _, m := range c.known() {
		seeds = append(seeds, m.Address.String())
	}
	// While coordinators are still being discovered, the saved list is the better one.
	saved := SavedSeeds(c.config.SeedsFile)
	if !slices.ContainsFunc(seeds, func(seed string) bool { return !slices.Contains(saved, seed) }) {
		return
	}
	if err := atomicfile.Write(c.config.SeedsFile, []byte(strings.Join(seeds, "\n")+"\n"), 0o600); err != nil {
		c.daemon.Log.Warn("failed to save the coordinators' addresses", logline.KeyError, err)
	}
}
