package trust

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"sync"
	"time"
)

// Files are the paths of what a daemon or client needs to prove who it is.
type Files struct {
	CA   string `toml:"ca"`
	Cert string `toml:"cert"`
	Key  string `toml:"key"`
}

// Validate reports paths that are missing.
func (f Files) Validate() error {
	if f.CA == "" || f.Cert == "" || f.Key == "" {
		return errors.New("ca, cert and key are all required")
	}
	return nil
}

// Credentials are a certificate, its key and the authorities that it trusts, as their files have them at each handshake. Files that
// are not usable, as while one of them is replaced and the other not yet, or that are somebody else's, leave it at what was before.
type Credentials struct {
	files   Files
	self    Identity
	revoked revocationList

	mu      sync.Mutex
	loaded  *loaded
	stamps  [3]stamp // of the files, when they were read last
	failed  bool     // then
	changed func(expires time.Time, err error)
}

type loaded struct {
	cert   tls.Certificate
	pool   *x509.CertPool
	issuer *x509.Certificate // of cert
}

// A stamp changes with a file.
type stamp struct{ info fs.FileInfo }

func (s stamp) equal(other stamp) bool {
	if s.info == nil || other.info == nil {
		return s.info == other.info
	}
	return os.SameFile(s.info, other.info) && s.info.ModTime().Equal(other.info.ModTime()) && s.info.Size() == other.info.Size() && s.info.Mode() == other.info.Mode()
}

func (f Files) stamps() (all [3]stamp) {
	for i, path := range []string{f.CA, f.Cert, f.Key} {
		all[i].info, _ = os.Stat(path) // reading it says what is wrong
	}
	return all
}

// Load reads and checks the files: the certificate must be signed by the
// authority, be valid now and carry one identity, and the key must not be everybody's to read.
func Load(f Files) (*Credentials, error) {
	if err := f.Validate(); err != nil {
		return nil, err
	}
	c := &Credentials{files: f, stamps: f.stamps(), revoked: revocationList{changed: make(chan struct{})}}
	var err error
	if c.loaded, c.self, err = f.load(); err != nil {
		return nil, err
	}
	return c, nil
}

func (f Files) load() (*loaded, Identity, error) {
	pool, err := loadPool(f.CA)
	if err != nil {
		return nil, Identity{}, err
	}
	l := &loaded{pool: pool}
	if l.cert, err = loadKeyPair(f.Cert, f.Key); err != nil {
		return nil, Identity{}, fmt.Errorf("loading %s with %s: %w", f.Cert, f.Key, err)
	}
	if err := mustBePrivate(f.Key); err != nil {
		return nil, Identity{}, err
	}
	var self Identity
	if l.issuer, err = issuerOf(l.cert.Leaf, pool, time.Now()); err == nil {
		self, err = identityOf(l.cert.Leaf)
	}
	if err != nil {
		return nil, Identity{}, fmt.Errorf("%s: %w", f.Cert, err)
	}
	return l, self, nil
}

// mustBePrivate reports a file with a secret that every user may read or write. Its group may.
func mustBePrivate(path string) error {
	info, err := os.Stat(path)
	if err == nil && info.Mode().Perm()&0o006 != 0 {
		err = fmt.Errorf("%s contains a secret but is accessible to all users (mode %#o): run chmod 600 on it", path, info.Mode().Perm())
	}
	return err
}

// Self is the identity that these credentials prove.
func (c *Credentials) Self() Identity { return c.self }

// OnChange has f told when the files have changed: until when the certificate in use is valid, and why if that is still the old
// one. f is called within a handshake, and must not use the credentials.
func (c *Credentials) OnChange(f func(expires time.Time, err error)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.changed = f
}

// current is what the files have, if that is usable.
func (c *Credentials) current() *loaded {
	c.mu.Lock()
	defer c.mu.Unlock()
	stamps := c.files.stamps()
	same := slices.EqualFunc(stamps[:], c.stamps[:], stamp.equal)
	if same && !c.failed { // what has failed may work by now: a certificate's time has come, or a file has another owner
		return c.loaded
	}
	l, self, err := c.files.load()
	if err == nil && (self.Role != c.self.Role || self.Name != c.self.Name) {
		err = fmt.Errorf("%s changed identity: it is for %s, expected %s", c.files.Cert, self, c.self)
	}
	if c.stamps, c.failed = stamps, err != nil; !c.failed {
		c.loaded = l
	}
	if c.changed != nil && (!same || !c.failed) {
		c.changed(c.loaded.cert.Leaf.NotAfter, err)
	}
	return c.loaded
}

// issuerOf verifies a certificate at a given time and returns its CA.
func issuerOf(leaf *x509.Certificate, pool *x509.CertPool, at time.Time) (*x509.Certificate, error) {
	chains, err := leaf.Verify(x509.VerifyOptions{Roots: pool, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}, CurrentTime: at})
	if err != nil {
		return nil, err
	}
	return chains[0][len(chains[0])-1], nil
}

func (l *loaded) verify(leaf *x509.Certificate) (Identity, error) {
	if _, err := issuerOf(leaf, l.pool, time.Now()); err != nil {
		return Identity{}, err
	}
	return identityOf(leaf)
}

// ErrRefused says that the peer is who it claims to be, and is not allowed here.
var ErrRefused = errors.New("peer is not authorized")

// AllowRoles lets every holder of one of the roles in.
func AllowRoles(roles ...Role) func(Identity) error {
	return func(id Identity) error {
		if slices.Contains(roles, id.Role) {
			return nil
		}
		return fmt.Errorf("%w: %s", ErrRefused, id)
	}
}

// AllowOnly lets exactly one identity in.
func AllowOnly(want Identity) func(Identity) error {
	return func(id Identity) error {
		if id == want {
			return nil
		}
		return fmt.Errorf("%w: %s instead of %s", ErrRefused, id, want)
	}
}

// Server is the TLS configuration of a listener; allow decides about each client.
func (c *Credentials) Server(allow func(Identity) error) *tls.Config {
	return c.config(allow)
}

// Client is the TLS configuration of a dialer; allow decides about the server.
func (c *Credentials) Client(allow func(Identity) error) *tls.Config {
	config := c.config(allow)
	// The name in a URL or an address proves nothing here: VerifyConnection
	// checks the chain and the identity instead.
	config.InsecureSkipVerify = true
	return config
}

func (c *Credentials) config(allow func(Identity) error) *tls.Config {
	return &tls.Config{
		MinVersion:           tls.VersionTLS13,
		GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &c.current().cert, nil },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &c.current().cert, nil },
		ClientAuth:           tls.RequireAnyClientCert,
		VerifyConnection: func(state tls.ConnectionState) error {
			if err := c.current().admit(state, allow); err != nil {
				return err
			}
			return c.CheckRevocation(state.PeerCertificates[0])
		},
	}
}

// admit reports a peer who is not of these authorities, or is not allowed.
func (l *loaded) admit(state tls.ConnectionState, allow func(Identity) error) error {
	if len(state.PeerCertificates) == 0 {
		return fmt.Errorf("%w: no certificate", ErrNoIdentity)
	}
	id, err := l.verify(state.PeerCertificates[0])
	if err != nil {
		return err
	}
	return allow(id)
}
