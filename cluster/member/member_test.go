package member

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/goleak"
	"google.golang.org/protobuf/proto"

	"github.com/pagurus-project/pagurus/cluster/member/membertest"
	"github.com/pagurus-project/pagurus/internal/testenv"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

func TestMain(m *testing.M) {
	// memberlist does not wait for a probe that is under way when it shuts down.
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).probe"))
}

var key = bytes.Repeat([]byte{7}, KeyBytes)

func config(name string, role trust.Role, seeds ...string) Config {
	return Config{
		Name: name, Role: role, Bind: netip.MustParseAddrPort("127.0.0.1:0"), Seeds: seeds, Key: key, Credulous: true,
		Meta: Meta{GRPC: name + ":1", HTTP: name + ":2", Raft: name + ":3", Version: "v1"}, Logger: slog.New(slog.DiscardHandler),
	}
}

func join(t *testing.T, c Config) *Group {
	t.Helper()
	g, err := Join(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { g.Close() })
	return g
}

// await returns once g sees exactly these members, written name/role=status.
func await(t *testing.T, g *Group, want ...string) {
	t.Helper()
	timeout := time.After(testenv.Timeout)
	for {
		changed := g.Changed()
		var got []string
		for _, m := range g.Members() {
			got = append(got, fmt.Sprintf("%s/%s=%s", m.Name, m.Role, m.Status))
		}
		if strings.Join(got, " ") == strings.Join(want, " ") {
			return
		}
		select {
		case <-changed:
		case <-timeout:
			t.Fatalf("sees %v, not %v", got, want)
		}
	}
}

func TestGroup(t *testing.T) {
	// One host with both daemons, and an agent that is there before its seed.
	reserved, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	seed := reserved.Addr().String()
	early := join(t, config("host-b", trust.RoleAgent, seed))
	await(t, early, "host-b/agent=alive")
	reserved.Close()

	c := config("host-a", trust.RoleCoordinator)
	c.Bind = netip.MustParseAddrPort(seed)
	coordinator := join(t, c)
	agent := join(t, config("host-a", trust.RoleAgent, seed))
	for _, g := range []*Group{early, coordinator, agent} {
		await(t, g, "host-a/agent=alive", "host-a/coordinator=alive", "host-b/agent=alive")
	}
	m, ok := early.Member(trust.RoleCoordinator, "host-a")
	want := Member{
		Name: "host-a", Role: trust.RoleCoordinator, Status: Alive, Address: coordinator.Address(),
		Meta: Meta{GRPC: "host-a:1", HTTP: "host-a:2", Raft: "host-a:3", Version: "v1"},
	}
	if !ok || m != want {
		t.Errorf("got %+v, want %+v", m, want)
	}

	// One goes with a word, one without.
	ctx, cancel := context.WithTimeout(t.Context(), testenv.Timeout)
	defer cancel()
	if err := agent.Leave(ctx); err != nil {
		t.Error(err)
	}
	if err := agent.Close(); err != nil {
		t.Error(err)
	}
	await(t, coordinator, "host-a/agent=left", "host-a/coordinator=alive", "host-b/agent=alive")
	if err := early.Close(); err != nil {
		t.Error(err)
	}
	await(t, coordinator, "host-a/agent=left", "host-a/coordinator=alive", "host-b/agent=dead")

	// Both come back, at other addresses.
	join(t, config("host-a", trust.RoleAgent, seed))
	join(t, config("host-b", trust.RoleAgent, seed))
	await(t, coordinator, "host-a/agent=alive", "host-a/coordinator=alive", "host-b/agent=alive")
}

// A member that comes back takes itself for alive, whatever is said of it meanwhile.
func TestComesBackAmidTalk(t *testing.T) {
	c := config("host-b", trust.RoleCoordinator)
	first := join(t, c)
	c.Bind = first.Address()
	conn := dial(t, "udp", first)
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}
	// Raised by one, to refute it, this number is the highest that there is.
	lie := membertest.Liar{Key: key, Behind: 1}.Elsewhere(trust.Identity{Role: c.Role, Name: c.Name}, c.Bind, "nowhere")
	c.tune = func(conf *memberlist.Config) {
		conf.Delegate = slowDelegate{conf.Delegate, sync.OnceFunc(func() {
			if _, err := conn.Write(lie); err != nil {
				t.Error(err)
			}
			<-time.After(100 * time.Millisecond) // nothing tells that it is not heard
		})}
	}
	if again := join(t, c); again.list.NumMembers() != 1 {
		t.Error("it takes itself for dead")
	}
}

// slowDelegate is asked for the first time right before a member enters itself.
type slowDelegate struct {
	memberlist.Delegate
	before func()
}

func (d slowDelegate) NodeMeta(limit int) []byte {
	d.before()
	return d.Delegate.NodeMeta(limit)
}

func TestAnotherKeyIsAnotherCluster(t *testing.T) {
	ours := join(t, config("host-a", trust.RoleCoordinator))
	c := config("host-b", trust.RoleAgent)
	c.Key = bytes.Repeat([]byte{8}, KeyBytes)
	theirs := join(t, c)
	if n, err := theirs.list.Join([]string{ours.Address().String()}); err == nil {
		t.Errorf("joined %d members with another key", n)
	}
	await(t, ours, "host-a/coordinator=alive")
	await(t, theirs, "host-b/agent=alive")
}

func TestJoinRefuses(t *testing.T) {
	for name, change := range map[string]func(*Config){
		"key":     func(c *Config) { c.Key = key[:16] },
		"trust":   func(c *Config) { c.Credulous = false },
		"name":    func(c *Config) { c.Name = "a/b" },
		"role":    func(c *Config) { c.Role = "" },
		"meta":    func(c *Config) { c.Meta.Version = strings.Repeat("v", 512) },
		"address": func(c *Config) { c.Bind = netip.MustParseAddrPort("0.0.0.0:0") },
		"port":    func(c *Config) { c.Bind = netip.MustParseAddrPort("192.0.2.1:1") },
	} {
		c := config("host-a", trust.RoleAgent)
		change(&c)
		if g, err := Join(t.Context(), c); err == nil {
			g.Close()
			t.Errorf("%s: joined", name)
		}
	}
}

// FuzzDecode: whatever a holder of the key says of itself, or a member answers
// when it is asked, nothing panics and nobody is entered under a name or at an
// address that is not its own.
func FuzzDecode(f *testing.F) {
	asked := Member{Name: "host-a", Role: trust.RoleAgent, Meta: Meta{GRPC: "127.0.0.1:2"}}
	for _, seed := range []struct{ meta, gossip string }{
		{`{"n":"host-a","r":"agent","g":"127.0.0.1:2","v":"1"}`, "127.0.0.1:1"},
		{`{"n":"host-a","r":"agent","g":"127.0.0.1:2","l":true}`, "[fe80::1%eth0]:1"},
		{`{"n":"host-a","r":"agent","g":"127.0.0.1:2"}`, ""},
		{`{"n":"host-a","r":"agent","g":"127.0.0.1:3"}`, "127.0.0.1:1"},
		{`{"n":"host-b","r":"coordinator","g":"127.0.0.1:2"}`, "127.0.0.1:1"},
		{`{}`, ""},
	} {
		answer, err := proto.Marshal(&migratev1.IntroduceResponse{Meta: []byte(seed.meta), GossipAddress: seed.gossip})
		if err != nil {
			f.Fatal(err)
		}
		f.Add(asked.node(), []byte(seed.meta), answer)
	}
	f.Fuzz(func(t *testing.T, name string, meta, answer []byte) {
		m, _, err := decode(&memberlist.Node{Name: name, Addr: net.IPv4(127, 0, 0, 1), Port: 1, Meta: meta})
		if err == nil && nodeName(m.Role, m.Name) != name {
			t.Errorf("%q is entered as %+v", name, m)
		}
		var resp migratev1.IntroduceResponse
		if proto.Unmarshal(answer, &resp) != nil {
			return
		}
		m, err = introduced(asked, &resp)
		if err == nil && (m.node() != asked.node() || m.Meta.GRPC != asked.Meta.GRPC || !m.Address.IsValid()) {
			t.Errorf("its answer is entered as %+v", m)
		}
	})
}
