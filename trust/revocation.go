package trust

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"slices"
	"sync"

	"github.com/pagurus-project/pagurus/internal/atomicfile"
)

// ErrRevoked means that a certificate belongs to a host that was removed from the cluster.
var ErrRevoked = errors.New("the certificate is revoked")

// Revocations maps host names to Unix times. A host's certificates that were issued
// up to and including its time are revoked; the host can join again with later ones.
type Revocations map[string]int64

// Digest identifies the content of the list.
func (r Revocations) Digest() []byte {
	sum := sha256.New()
	for _, host := range slices.Sorted(maps.Keys(r)) {
		fmt.Fprintln(sum, host, r[host])
	}
	return sum.Sum(nil)
}

// Check returns [ErrRevoked] for a certificate on the list.
func (r Revocations) Check(c Claims) error {
	id := c.Identity
	ofHost := c.Enrolled || id.Role == RoleAgent || id.Role == RoleCoordinator
	if through, listed := r[id.Name]; listed && ofHost && c.Issued.Unix() <= through {
		return fmt.Errorf("%w: %s was removed from the cluster", ErrRevoked, id.Name)
	}
	return nil
}

type revocationList struct {
	mu      sync.Mutex
	hosts   Revocations // replaced on change, never modified
	changed chan struct{}
	path    string
	unsaved bool
}

// KeepRevocations loads the revocations in a file, if it exists, and saves later ones there.
func (c *Credentials) KeepRevocations(path string) error {
	var saved Revocations
	content, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(content, &saved)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("reading the revocation list %s: %w; remove the file to fetch it again", path, err)
	}
	l := &c.revoked
	l.mu.Lock()
	defer l.mu.Unlock()
	l.path = path
	l.mergeLocked(saved)
	return nil
}

// Revoke adds to the revocation list, which never shrinks. The additions take effect
// even if they cannot be saved; the next call tries again.
func (c *Credentials) Revoke(more Revocations) error {
	l := &c.revoked
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unsaved = l.mergeLocked(more) || l.unsaved; !l.unsaved || l.path == "" {
		return nil
	}
	content, err := json.Marshal(l.hosts)
	if err == nil {
		err = atomicfile.Write(l.path, content, 0o600)
	}
	if l.unsaved = err != nil; l.unsaved {
		return fmt.Errorf("saving the revocation list: %w", err)
	}
	return nil
}

func (l *revocationList) mergeLocked(more Revocations) (changed bool) {
	merged := Revocations{}
	maps.Copy(merged, l.hosts)
	for host, through := range more {
		if through > merged[host] {
			merged[host], changed = through, true
		}
	}
	if changed {
		close(l.changed)
		l.hosts, l.changed = merged, make(chan struct{})
	}
	return changed
}

// Revocations returns the list, which is read-only, and a channel that is closed when it changes.
func (c *Credentials) Revocations() (Revocations, <-chan struct{}) {
	l := &c.revoked
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.hosts, l.changed
}

// CheckRevocation returns [ErrRevoked] for a revoked certificate. It verifies nothing else.
func (c *Credentials) CheckRevocation(cert *x509.Certificate) error {
	claims, _ := claimsOf(cert) // without an identity it matches no entry
	list, _ := c.Revocations()
	return list.Check(claims)
}

// NewGate returns a [Gate] that also closes the connections of a peer when its certificate is revoked.
func (c *Credentials) NewGate(l net.Listener, config *tls.Config, refused func(net.Addr, error)) *Gate {
	g := (&Gate{listener: l, config: config, refused: refused, credentials: c, peers: map[*countedConn]*x509.Certificate{}}).start()
	g.running.Go(g.closeRevoked)
	return g
}

// track registers a connection with closeRevoked. Its peer may have been revoked since the handshake.
func (g *Gate) track(conn *tls.Conn) error {
	if g.credentials == nil {
		return nil
	}
	cert := conn.ConnectionState().PeerCertificates[0]
	g.mu.Lock()
	g.peers[conn.NetConn().(*countedConn)] = cert
	g.mu.Unlock()
	return g.credentials.CheckRevocation(cert)
}

func (g *Gate) closeRevoked() {
	for {
		_, changed := g.credentials.Revocations()
		g.mu.Lock()
		peers := maps.Clone(g.peers)
		g.mu.Unlock()
		for conn, cert := range peers {
			if g.credentials.CheckRevocation(cert) != nil {
				conn.Close()
			}
		}
		select {
		case <-changed:
		case <-g.ctx.Done():
			return
		}
	}
}
