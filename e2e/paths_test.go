package e2e

import (
	"errors"
	"net"
	"net/netip"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

const inputHook = "filter hook input priority -1"

// One subnet, in which the switch drops what host-b sends from another address.
func TestAntiSpoofing(t *testing.T) {
	testenv.Long(t)
	ctx := networkLab(t, lab.ProfileProduction)
	addRule(ctx, t, "switch", "netdev", "filter hook ingress device host-b priority 0", "ip saddr != 10.77.0.2 drop")
	m := listeningMirror(ctx, t, 9000, "10.77.0.1:9000")
	mustPrint(ctx, t, m.command("check", "host-b")+"--all", 0, "VXLAN tunnel", "another host's address")
	m.visit("host-b", "host-c", "host-b", "host-a")
}

// Each obstacle is named in preflight, and removing it as the hint says lets the process move.
func TestBlockedPaths(t *testing.T) {
	testenv.Long(t)
	ctx := networkLab(t, lab.ProfileCloud)
	m := listeningMirror(ctx, t, 9000, "10.77.0.1:9000")
	for _, c := range []struct{ host, hook, rule, want string }{
		{"host-b", inputHook, "tcp dport 7422 reject", "allow TCP port 7422 from 10.77.0.1"},
		{"host-b", inputHook, "udp dport 7422 drop", "UDP port 7422 on 10.77.1.2 is not reachable"},
		{"host-a", inputHook, "udp dport 7422 drop", "UDP port 7422 on 10.77.0.1 is not reachable"},
		{"router", "filter hook forward priority 0", "ip frag-off & 0x3fff != 0 drop", "drops IP fragments"},
		{"host-a", "filter hook output priority 0", "meta l4proto tcp ct state untracked drop", "ct state untracked"},
	} {
		remove := addRule(ctx, t, c.host, "inet", c.hook, c.rule)
		mustPrint(ctx, t, m.command("check", "host-b"), 2, string(migrate.CodeNetworkPath), c.want)
		mustPrint(ctx, t, m.command("move", "host-b"), 2, c.want)
		remove()
	}
	if out := on(ctx, t, "host-a", "sh", "-c", "ip -br link; nft list tables"); strings.Contains(out, "pagurus0") || strings.Contains(out, "tunnel") {
		t.Errorf("failed probes left a tunnel behind:\n%s", out)
	}
	on(ctx, t, "host-b", "ip", "route", "add", "throw", "10.77.250.0/24")
	mustPrint(ctx, t, m.command("move", "host-b"), 2, "no route to 10.77.250.250")
	on(ctx, t, "host-b", "ip", "route", "del", "throw", "10.77.250.0/24")

	remove := addRule(ctx, t, "host-b", "inet", inputHook, "tcp dport 9000 drop")
	mustPrint(ctx, t, m.command("check", "host-b"), 0, string(migrate.CodePortFiltered), "allow TCP port 9000")
	remove()
	m.visit("host-b")

	// The next move needs a path from the address owner, which is not its source.
	remove = addRule(ctx, t, "host-c", "inet", inputHook, "ip saddr 10.77.0.1 udp dport 7422 drop")
	mustPrint(ctx, t, m.command("move", "host-c"), 2, "host-a cannot forward")
	remove()
	m.visit("host-c")
}

func TestDropConnections(t *testing.T) {
	ctx := networkLab(t, lab.ProfilePlain)
	addAddress(ctx, t, netip.MustParsePrefix("10.77.0.100/24"), "host-a")
	m := listeningMirror(ctx, t, 9000, "10.77.0.100:9000", "10.77.0.1:9000")
	for _, at := range []string{"127.0.0.1:9000", "10.77.0.1:9000"} {
		var local net.Conn
		if err := within(t, "host-a", func() (err error) { local, err = net.Dial("tcp", at); return err }); err != nil {
			t.Fatal(err)
		}
		m.conns = append(m.conns, local)
	}
	m.mustEcho()
	move := m.command("move", "host-b")
	mustPrint(ctx, t, move, 2, "--drop-connections")
	mustPrint(ctx, t, move+"--drop-connections --rehearse", 0)
	m.mustEcho()
	mustPrint(ctx, t, move+"--drop-connections", 0, "3 TCP connections are reset")
	m.host = "host-b"
	for _, conn := range m.conns[1:] {
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
			t.Errorf("the client at %v got %v, want a reset", conn.LocalAddr(), err)
		}
		conn.Close()
	}
	m.awaitOutput(strings.Repeat("ConnectionResetError\n", 3))
	if tables := on(ctx, t, "host-a", "nft", "list tables"); strings.Contains(tables, "pagurus-forward") {
		t.Errorf("host-a forwards:\n%s", tables)
	}
	m.conns = append(m.conns[:1], dialOnce(t, netip.MustParseAddrPort("10.77.0.2:9000")))
	m.mustEcho()
}

// The tunnel admits migrated connections from cluster members, and nothing else.
func TestTunnelFilter(t *testing.T) {
	testenv.Long(t)
	ctx := networkLab(t, lab.ProfileCloud)
	m := listeningMirror(ctx, t, 9000, "10.77.0.1:9000")
	m.visit("host-b")
	on(ctx, t, "host-a", "ip", "route", "add", "10.77.1.99", "via", "10.77.1.2", "dev", "pagurus0", "onlink")
	for _, c := range []struct{ from, to, chain string }{{"client", "10.77.1.2/7422", "members"}, {"host-a", "10.77.1.99/53", "migrated"}} {
		drops := func() string { return on(ctx, t, "host-b", "nft", "list chain ip pagurus-tunnel "+c.chain) }
		before := drops()
		on(ctx, t, c.from, "bash", "-c", "echo hello >/dev/udp/"+c.to)
		if err := testbed.Await(ctx, "a drop in chain "+c.chain, func() (bool, error) { return drops() != before, nil }); err != nil {
			t.Fatal(err)
		}
	}
	m.mustEcho()
}
