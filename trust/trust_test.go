package trust

import (
	"crypto/tls"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// issue writes credentials for id and loads them again.
func issue(t *testing.T, a *Authority, id Identity, lifetime time.Duration) (*Credentials, error) {
	t.Helper()
	dir := t.TempDir()
	cert, key, err := a.Issue(id, lifetime)
	if err != nil {
		t.Fatal(err)
	}
	f := Files{CA: filepath.Join(dir, "ca.pem"), Cert: filepath.Join(dir, "cert.pem"), Key: filepath.Join(dir, "key.pem")}
	for path, content := range map[string][]byte{f.CA: a.CertificatePEM(), f.Cert: cert, f.Key: key} {
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return Load(f)
}

func authority(t *testing.T) *Authority {
	t.Helper()
	a, err := NewAuthority("test", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func credentials(t *testing.T, a *Authority, role Role, name string) *Credentials {
	t.Helper()
	c, err := issue(t, a, Identity{Role: role, Name: name}, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// handshake connects two ends and returns what each side says of it.
func handshake(server, client *tls.Config) (serverErr, clientErr error) {
	// Not net.Pipe, in which an alert and the rest of the peer's flight wait for each other.
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		panic(err)
	}
	defer l.Close()
	c, dialErr := net.Dial("tcp", l.Addr().String())
	if dialErr != nil {
		panic(dialErr)
	}
	s, err := l.Accept()
	if err != nil {
		panic(err)
	}
	defer s.Close()
	defer c.Close()
	deadline := time.Now().Add(testenv.Timeout)
	_ = s.SetDeadline(deadline)
	_ = c.SetDeadline(deadline)
	done := make(chan error, 1)
	go func() {
		conn := tls.Server(s, server)
		err := conn.Handshake()
		if err == nil {
			_, err = conn.Write([]byte("x"))
		}
		s.Close()
		done <- err
	}()
	conn := tls.Client(c, client)
	clientErr = conn.Handshake()
	if clientErr == nil {
		// In TLS 1.3 a client learns only by reading that it was refused.
		_, clientErr = conn.Read(make([]byte, 1))
	}
	c.Close()
	return <-done, clientErr
}

func TestHandshake(t *testing.T) {
	ours, theirs := authority(t), authority(t)
	agent := credentials(t, ours, RoleAgent, "host-a")
	coordinator := credentials(t, ours, RoleCoordinator, "host-b")
	stranger := credentials(t, theirs, RoleCoordinator, "host-b")
	onlyCoordinators := AllowRoles(RoleCoordinator)
	toAgentA := AllowOnly(Identity{Role: RoleAgent, Name: "host-a"})
	for _, tt := range []struct {
		name   string
		client *tls.Config
		ok     bool
	}{
		{"coordinator orders agent", coordinator.Client(toAgentA), true},
		{"wrong host expected", coordinator.Client(AllowOnly(Identity{Role: RoleAgent, Name: "host-c"})), false},
		{"agent orders agent", agent.Client(toAgentA), false},
		{"another authority", stranger.Client(toAgentA), false},
		{"no certificate", &tls.Config{InsecureSkipVerify: true}, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			serverErr, clientErr := handshake(agent.Server(onlyCoordinators), tt.client)
			if ok := serverErr == nil && clientErr == nil; ok != tt.ok {
				t.Errorf("server says %v, client says %v; want success %v", serverErr, clientErr, tt.ok)
			}
		})
	}
}

func TestLoadRefusesWhatCannotWork(t *testing.T) {
	a := authority(t)
	if _, err := issue(t, a, Identity{Role: RoleAgent, Name: "host-a"}, -time.Minute); err == nil || !strings.Contains(err.Error(), "expired") {
		t.Errorf("loading an expired certificate: %v", err)
	}
	if _, err := Load(Files{}); err == nil {
		t.Error("loading nothing succeeded")
	}
}

func TestIdentity(t *testing.T) {
	a := authority(t)
	for _, id := range []Identity{
		{"root", "x", ""},
		{RoleAgent, "", ""},
		{RoleAgent, "a/b", ""},
		{RoleAgent, "-a", ""},
		{RoleAgent, strings.Repeat("a", 64), ""},
		{RoleAgent, "a", "uid=1"},
		{RoleOperator, "a", "hours=9-17"},
		{RoleOperator, "a", "uid=-1"},
		{RoleOperator, "a", "uid=1&host=a"},
		{RoleOperator, "a", "host=%5B"},
	} {
		if _, _, err := a.Issue(id, time.Hour); err == nil {
			t.Errorf("issued a certificate for %q", id)
		}
	}
	if _, err := identityOf(a.cert); !errors.Is(err, ErrNoIdentity) {
		t.Errorf("identity of the authority's own certificate: %v", err)
	}
}

func TestAuthorityRoundTrip(t *testing.T) {
	a := authority(t)
	key, err := a.KeyPEM()
	if err != nil {
		t.Fatal(err)
	}
	b, err := ParseAuthority(a.CertificatePEM(), key)
	if err != nil {
		t.Fatal(err)
	}
	// What the copy issues, the original's users trust.
	server := credentials(t, a, RoleAgent, "host-a")
	client := credentials(t, b, RoleCoordinator, "host-b")
	serverErr, clientErr := handshake(server.Server(AllowRoles(RoleCoordinator)), client.Client(AllowRoles(RoleAgent)))
	if serverErr != nil || clientErr != nil {
		t.Errorf("server says %v, client says %v", serverErr, clientErr)
	}
}

func TestScope(t *testing.T) {
	scope, err := NewScope([]string{"web-*", "db"}, []uint32{1000, 0})
	if err != nil {
		t.Fatal(err)
	}
	c, err := issue(t, authority(t), Identity{RoleOperator, "otto", scope}, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	got := c.Self().Scope
	for host, want := range map[string]bool{"web-1": true, "db": true, "db2": false, "web": false, "": false} {
		if got.HasHost(host) != want || !Scope("").HasHost(host) {
			t.Errorf("%q is within %q: %v", host, got, !want)
		}
	}
	if !got.HasUser(0) || !got.HasUser(1000) || got.HasUser(33) || !Scope("").HasUser(33) {
		t.Errorf("the users of %q are %v", got, got.UIDs())
	}
}

// Configurations that are in use take up new files, also those of another authority, and go on with the old ones as long as the new
// ones do not fit.
func TestReload(t *testing.T) {
	old, next := authority(t), authority(t)
	c := credentials(t, old, RoleAgent, "host-a")
	server := c.Server(AllowRoles(RoleCoordinator))
	var said error
	c.OnChange(func(_ time.Time, err error) { said = err })
	replace := func(path string, content []byte, mode os.FileMode) {
		t.Helper()
		if err := errors.Join(os.WriteFile(path+".new", content, mode), os.Chmod(path+".new", mode), os.Rename(path+".new", path)); err != nil {
			t.Fatal(err)
		}
	}
	mustBe := func(step string, of *Authority, problem string) {
		t.Helper()
		for _, a := range []*Authority{old, next} {
			serverErr, clientErr := handshake(server, credentials(t, a, RoleCoordinator, "one").Client(AllowOnly(c.Self())))
			if (serverErr == nil && clientErr == nil) != (a == of) {
				t.Errorf("%s: the server says %v, the client %v", step, serverErr, clientErr)
			}
		}
		if (said == nil) != (problem == "") || said != nil && !strings.Contains(said.Error(), problem) {
			t.Errorf("%s: it is told %v, want %q", step, said, problem)
		}
	}
	cert, key, err := next.Issue(c.Self(), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	replace(c.files.CA, next.CertificatePEM(), 0o644)
	mustBe("the authority alone", old, "unknown authority")
	replace(c.files.Cert, cert, 0o644)
	mustBe("without the key", old, "does not match")
	replace(c.files.Key, key, 0o644)
	mustBe("with a key for everybody", old, "chmod 600")
	replace(c.files.Key, key, 0o600)
	mustBe("all three", next, "")

	if cert, err = next.Renew(cert, time.Minute); err != nil {
		t.Fatal(err)
	}
	replace(c.files.Cert, cert, 0o644)
	mustBe("renewed", next, "")
	if left := time.Until(c.current().cert.Leaf.NotAfter); left > time.Minute {
		t.Errorf("the one in use is valid for %v", left)
	}

	if cert, key, err = next.Issue(Identity{Role: RoleAgent, Name: "host-b"}, time.Hour); err != nil {
		t.Fatal(err)
	}
	replace(c.files.Cert, cert, 0o644)
	replace(c.files.Key, key, 0o600)
	mustBe("somebody else's", next, "expected pagurus://agent/host-a")
}
