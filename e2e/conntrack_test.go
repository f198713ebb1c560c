package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

// trackedAt returns a host's conntrack entries of connections to a port.
func trackedAt(ctx context.Context, t *testing.T, name string, port int) []string {
	t.Helper()
	need(t, "conntrack")
	out := on(ctx, t, name, "sh", "-c", fmt.Sprintf("conntrack -L -p tcp --dport %d 2>/dev/null", port))
	return slices.Collect(strings.Lines(out))
}

func TestStatefulFirewall(t *testing.T) {
	ctx := networkLab(t, lab.ProfileProduction)
	addAddress(ctx, t, netip.MustParsePrefix("10.77.0.100/24"), "host-a")
	addAddress(ctx, t, netip.MustParsePrefix("fd77::100/64"), "host-a")
	t.Run("inbound", func(t *testing.T) {
		on(ctx, t, "host-b", "sh", "-c", "echo 1 >/proc/sys/net/ipv4/conf/all/src_valid_mark") // as wg-quick sets it
		listeningMirror(ctx, t, 9000, "10.77.0.100:9000", "[fd77::100]:9000", "10.77.0.1:9000", "[fd77::1]:9000").roundTrip()
	})
	t.Run("idle outbound", func(t *testing.T) {
		m := connectingMirror(ctx, t, "10.77.0.100", 300)
		mustTrack := func(a, b int) {
			t.Helper()
			if gotA, gotB := len(trackedAt(ctx, t, "host-a", 9100)), len(trackedAt(ctx, t, "host-b", 9100)); gotA != a || gotB != b {
				t.Errorf("host-a and host-b track %d and %d connections, want %d and %d", gotA, gotB, a, b)
			}
		}
		mustPrint(ctx, t, m.command("move", "host-b")+"--rehearse", 0)
		mustTrack(300, 0)
		m.visit("host-b")
		mustTrack(0, 300)
		m.visit("host-a")
	})
	t.Run("mark", func(t *testing.T) {
		defer addRule(ctx, t, "host-a", "inet", "filter hook input priority -1", "tcp dport 9001 ct mark set 77")()
		listeningMirror(ctx, t, 9001, "10.77.0.1:9001").visit("host-b")
		if got := trackedAt(ctx, t, "host-b", 9001); len(got) != 1 || !strings.Contains(got[0], "mark=77") {
			t.Errorf("host-b tracks %q", got)
		}
	})
}

// Only host-a has the NAT rule: the binding must migrate.
func TestNAT(t *testing.T) {
	const dnat, snat = "nat hook prerouting priority -100", "nat hook postrouting priority 100"
	cases := []struct{ name, hook, rule, at string }{
		{"host port", dnat, "tcp dport 80 redirect to :9000", "10.77.0.1:80"},
		{"host port IPv6", dnat, "tcp dport 80 dnat ip6 to [fd77::1]:9000", "[fd77::1]:80"},
		{"source port", snat, "tcp dport 9100 snat ip to 10.77.0.1:61000-62000", "10.77.0.1"},
		{"service port", dnat, "tcp dport 80 dnat ip to 10.77.0.100:9000", "10.77.0.100:80"},
		{"service to host", dnat, "tcp dport 80 dnat ip to 10.77.0.1:9000", "10.77.0.100:80"},
		{"host to service", dnat, "tcp dport 80 dnat ip to 10.77.0.100:9000", "10.77.0.1:80"},
		{"masqueraded service", snat, "tcp dport 9100 masquerade", "10.77.0.100"},
		{"as the service", snat, "tcp dport 9100 snat ip to 10.77.0.100", "10.77.0.1"},
	}
	for p, n := range map[lab.Profile]int{lab.ProfilePlain: 1, lab.ProfileCloud: 3, lab.ProfileProduction: len(cases)} {
		t.Run(string(p), func(t *testing.T) {
			if p != lab.ProfilePlain {
				testenv.Long(t)
			}
			ctx := networkLab(t, p)
			if p == lab.ProfileProduction {
				addAddress(ctx, t, netip.MustParsePrefix("10.77.0.100/24"), "host-a")
			}
			for i, c := range cases[:n] {
				t.Run(c.name, func(t *testing.T) {
					defer addRule(ctx, t, "host-a", "inet", c.hook, c.rule)()
					if c.hook == snat {
						connectingMirror(ctx, t, c.at, 20).roundTrip()
						return
					}
					m := listeningMirror(ctx, t, 9000, c.at)
					first := m.visit("host-b")
					m.visit("host-c")
					if i == 0 { // the coordinator finds the socket behind the translation
						awaitPassed(ctx, t, first.ID, migrate.PassedOn{Host: "host-a", To: "host-c", Connections: 1})
						m.mustEcho()
					}
					m.visit("host-a")
				})
			}
		})
	}
}

// TestRoutedRedis covers the service address on the cloud profile.
func TestRedisOnProfiles(t *testing.T) {
	testenv.Long(t)
	need(t, redis.needs)
	anywhere := redis
	anywhere.files = map[string]string{"redis.conf": strings.Replace(redis.files["redis.conf"], "$AT", "0.0.0.0", 1)}
	for _, c := range []struct {
		profile lab.Profile
		at      string
	}{{lab.ProfileProduction, "10.77.0.100"}, {lab.ProfileProduction, "10.77.0.1"}, {lab.ProfileCloud, "10.77.0.1"}} {
		t.Run(fmt.Sprint(c.profile, " ", c.at), func(t *testing.T) {
			ctx, at := networkLab(t, c.profile), netip.MustParseAddr(c.at)
			if at != host(t, "host-a").Address() {
				addAddress(ctx, t, netip.PrefixFrom(at, 24), "host-a")
			}
			redisRoundTrip(ctx, t, anywhere, at)
		})
	}
}
