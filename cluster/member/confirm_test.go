package member

import (
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/pagurus-project/pagurus/cluster/member/membertest"
	"github.com/pagurus-project/pagurus/coordinator/clustertest/certtest"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/trust"
)

func listen(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

// daemon joins a member that says who it is, until it is killed.
func daemon(t *testing.T, ca *certtest.Authority, id trust.Identity, seeds ...string) (g *Group, kill func()) {
	t.Helper()
	return daemonAt(t, listen(t), ca, id, seeds...)
}

func daemonAt(t *testing.T, l net.Listener, ca *certtest.Authority, id trust.Identity, seeds ...string) (g *Group, kill func()) {
	t.Helper()
	c := config(id.Name, id.Role, seeds...)
	c.Credentials, c.Meta.GRPC = ca.Credentials(t, id.Role, id.Name), l.Addr().String()
	g = join(t, c)
	server := grpc.NewServer(grpc.Creds(credentials.NewTLS(c.Credentials.Server(trust.AllowRoles(trust.RoleCoordinator)))))
	g.Register(server)
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(l) }) // until Stop
	kill = func() { server.Stop(); serving.Wait(); g.Close() }
	t.Cleanup(kill)
	return g, kill
}

// relay passes connections on to an address, and counts those that have ended.
func relay(t *testing.T, to string) (address string, ended *atomic.Int32) {
	t.Helper()
	l, done := listen(t), new(atomic.Int32)
	go func() {
		for in, err := l.Accept(); err == nil; in, err = l.Accept() {
			if out, err := net.Dial("tcp", to); err == nil {
				go func() { _, _ = io.Copy(in, out) }()
				_, _ = io.Copy(out, in)
				out.Close()
			}
			in.Close()
			done.Add(1)
		}
	}()
	return l.Addr().String(), done
}

// TestLies: of all that is gossiped nothing is believed but what its member says, too; and that in spite of gossip.
func TestLies(t *testing.T) {
	ca, liar := certtest.New(t), membertest.Liar{Key: key}
	victim := trust.Identity{Role: trust.RoleAgent, Name: "host-b"}
	g, _ := daemon(t, ca, trust.Identity{Role: trust.RoleCoordinator, Name: "host-a"})
	b, kill := daemon(t, ca, victim, g.Address().String())
	await(t, g, "host-a/coordinator=alive", "host-b/agent=alive")
	truth, _ := g.Member(victim.Role, victim.Name)
	conn := dial(t, "udp", g)
	until := func(what string, holds func() bool, lie []byte) {
		t.Helper()
		for deadline, tick := time.Now().Add(testenv.Timeout), time.Tick(10*time.Millisecond); !holds(); <-tick {
			if time.Now().After(deadline) {
				t.Fatalf("never %s: %+v", what, g.Members())
			}
			if lie != nil {
				_, _ = conn.Write(lie) // or the next time
			}
		}
	}
	denied := func(status Status) func() bool {
		return func() bool {
			g.mu.Lock()
			defer g.mu.Unlock()
			return g.warned[truth.node()].Status == status && g.warned[truth.node()].Meta.Full || g.members[truth.node()] != truth
		}
	}
	mustKnow := func(after string) {
		t.Helper()
		if all := g.Members(); len(all) != 2 || all[1] != truth {
			t.Fatalf("%s it knows %+v", after, all)
		}
	}

	// The right one answers where the liar says, for as long as he likes.
	between, ended := relay(t, truth.Meta.GRPC)
	until("asked", func() bool { return ended.Load() > 1 && denied(Alive)() }, liar.Elsewhere(victim, b.Address(), between))
	mustKnow("after another address")
	invented := liar.Elsewhere(trust.Identity{Role: trust.RoleCoordinator, Name: "host-b"}, netip.MustParseAddrPort("127.0.0.1:1"), truth.Meta.GRPC)
	until("heard of", func() bool { return len(g.Heard()) == 3 }, invented)
	until("denied", denied(Dead), liar.Dead(victim))
	mustKnow("after another role, and a death")

	b.SetFull(true)
	until("full", func() bool { m, _ := g.Member(victim.Role, victim.Name); return m.Meta.Full }, nil)
	kill()
	await(t, g, "host-a/coordinator=alive", "host-b/agent=dead")
	b, _ = daemon(t, ca, victim, g.Address().String())
	await(t, g, "host-a/coordinator=alive", "host-b/agent=alive")
	if m, _ := g.Member(victim.Role, victim.Name); m.Meta != b.config.Meta || m.Address != b.Address() {
		t.Errorf("it has moved, and is known as %+v", m)
	}
}

// A slowListener hands on each connection later than gossip waits for a peer.
type slowListener struct{ net.Listener }

func (l slowListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err == nil {
		<-time.After(tcpTimeout + tcpTimeout/10)
	}
	return conn, err
}

// A member whose kernel accepts the connection may take longer to answer than a lost one takes to fail.
func TestSlowMemberAnswers(t *testing.T) {
	t.Parallel()
	ca, slow := certtest.New(t), trust.Identity{Role: trust.RoleAgent, Name: "host-b"}
	g, _ := daemon(t, ca, trust.Identity{Role: trust.RoleCoordinator, Name: "host-a"})
	b, _ := daemonAt(t, slowListener{listen(t)}, ca, slow)
	self, _ := b.Member(slow.Role, slow.Name)
	if answer, err := g.ask(t.Context(), self); err != nil || answer != self {
		t.Errorf("got %+v, %v; want %+v", answer, err, self)
	}
}
