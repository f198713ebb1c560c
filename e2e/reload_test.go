package e2e

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/lab"
)

func flushRulesets(ctx context.Context, t *testing.T) {
	t.Helper()
	for _, name := range labHosts {
		on(ctx, t, name, "nft", "flush ruleset")
	}
}

func TestFirewallReload(t *testing.T) {
	for _, p := range testenv.Size([]lab.Profile{lab.ProfileCloud}, []lab.Profile{lab.ProfileCloud, lab.ProfileProduction}) {
		t.Run(string(p), func(t *testing.T) {
			ctx := networkLab(t, p)
			m := listeningMirror(ctx, t, 9000, "10.77.0.1:9000", "[fd77::1]:9000")
			m.visit("host-b")
			flushRulesets(ctx, t)
			m.mustEcho()
			for _, name := range []string{"host-a", "host-b"} { // the next agent protects the tables too
				agent := host(t, name).Daemon("agent")
				if err := agent.Stop(ctx); err != nil {
					t.Fatal(err)
				}
				m.mustEcho()
				if err := agent.Start(ctx); err != nil {
					t.Fatal(err)
				}
				agentAnswers(ctx, t, name)
			}
			flushRulesets(ctx, t)
			m.mustEcho()
			m.visit("host-c", "host-a")
		})
	}
}

// Data that a client sends after the dump must not be acknowledged by the frozen source.
func TestDisturbedFreeze(t *testing.T) {
	testenv.Long(t)
	for name, disturb := range map[string]func(context.Context, *testing.T){"flush": flushRulesets, "new device": rerouteClient} {
		t.Run(name, func(t *testing.T) {
			ctx := networkLab(t, lab.ProfilePlain)
			m := listeningMirror(ctx, t, 9000, "10.77.0.1:9000")
			f := &fault{t: t, ctx: ctx}
			f.holdAt("host-b", "committing")
			move := bed.Command(ctx, strings.Fields(m.command("move", "host-b"))...)
			if err := move.Start(); err != nil {
				t.Fatal(err)
			}
			f.await("the migration to be held", f.isHeld)
			disturb(ctx, t)
			const text = "sent during the freeze"
			_, err := io.WriteString(m.conns[0], text)
			f.letGo()
			if err := errors.Join(err, move.Wait()); err != nil {
				t.Fatal(err)
			}
			m.host = "host-b"
			if got, err := io.ReadAll(io.LimitReader(m.conns[0], int64(len(text)))); string(got) != text {
				t.Fatalf("got %q, %v", got, err)
			}
			m.mustEcho()
		})
	}
}

// rerouteClient makes the client's packets reach host-a on a new device.
func rerouteClient(ctx context.Context, t *testing.T) {
	t.Helper()
	addLateDevice(ctx, t)
	on(ctx, t, "client", "ip", "route", "add", "10.77.0.1", "dev", "late")
}

// addLateDevice connects the client and host-a by a second link.
func addLateDevice(ctx context.Context, t *testing.T) {
	t.Helper()
	const link = "ip address add 10.78.0.$0/24 dev eth0 && ip link add late up mtu 9000 type vxlan id 9 dstport 4789 remote 10.78.0.$1"
	on(ctx, t, "host-a", "sh", "-c", link+" && sysctl -q net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.late.rp_filter=0", "1", "2")
	on(ctx, t, "client", "sh", "-c", link, "2", "1")
}

func TestDeviceAfterMove(t *testing.T) {
	testenv.Long(t)
	ctx := networkLab(t, lab.ProfilePlain)
	m := listeningMirror(ctx, t, 9000, "10.77.0.1:9000")
	churn := "while :; do ip link add churn$((i += 1)) type veth; ip link del churn$i; done"
	p, err := host(t, "host-a").Start(ctx, lab.Command{Args: []string{"sh", "-c", churn}})
	if err != nil {
		t.Fatal(err)
	}
	m.visit("host-b", "host-a", "host-b")
	end(ctx, t, "host-a", p.PID)
	rerouteClient(ctx, t)
	on(ctx, t, "host-a", "sh", "-c", "until nft list chains netdev | grep -q in-late; do sleep 0.01; done")
	m.mustEcho()
}
