package e2e

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/lab"
)

func TestAddressInUse(t *testing.T) {
	ctx := limit(t, testenv.Timeout)
	client := host(t, "client")
	for _, p := range []netip.Prefix{
		netip.PrefixFrom(client.Address(), 24), netip.PrefixFrom(client.Address(), 32),
		netip.PrefixFrom(client.Address6(), 64), netip.PrefixFrom(client.Address6(), 128),
	} {
		mustPrint(ctx, t, "address add --host host-a "+p.String(), 2, "in use by another machine")
		if has(t, "host-a", p.Addr()) {
			t.Errorf("host-a has taken %v", p)
		}
	}
}

const routeHook = "route --at address-check,address-assign,address-release --timeout 2m --program "

// flakyRoute is the example hook, but reports a failure after it has moved the route to host-b.
const flakyRoute = `#!/bin/sh
"${0%/*}/route" "$1" || exit
[ "$1 $(hostname)" != "address-assign host-b" ] || { echo the reply was lost; exit 1; }
`

const routerSSH = `set -e
mkdir -p /run/sshd
ssh-keygen -q -t ed25519 -N "" -f $0/key
echo "* $(cat $0/key.pub)" >$0/known_hosts
printf 'Host router\nHostName 10.77.0.254\nIdentityFile %s/key\nUserKnownHostsFile %s/known_hosts\nKexAlgorithms curve25519-sha256\n' $0 $0 >$0/route.ssh
/usr/sbin/sshd -f /dev/null -h $0/key -o AuthorizedKeysFile=$0/key.pub -o StrictModes=no -o PidFile=none -o SetEnv=HOME=$0
`

// routedLab starts a cloud lab whose router accepts SSH from examples/hooks/route.
func routedLab(ctx context.Context, t *testing.T) {
	t.Helper()
	routedLabWith(ctx, t, lab.Options{Bin: bed.Bin})
}

func routedLabWith(ctx context.Context, t *testing.T, o lab.Options) {
	t.Helper()
	for _, program := range []string{"python3", "sshd", "ssh", "ip"} {
		need(t, program)
	}
	o.Profile = lab.ProfileCloud
	anotherLabWith(ctx, t, o)
	dir := installHooks(t)
	if err := os.WriteFile(filepath.Join(dir, "flaky"), []byte(flakyRoute), 0o700); err != nil {
		t.Fatal(err)
	}
	on(ctx, t, "router", "sh", "-c", routerSSH, dir)
	on(ctx, t, "host-a", "ssh", "-F", filepath.Join(dir, "route.ssh"), "-o", "ConnectionAttempts=60", "router", "true")
}

func TestRoutedRedis(t *testing.T) {
	need(t, redis.needs)
	ctx := limit(t, 2*testenv.Timeout)
	routedLab(ctx, t)
	setHook(ctx, t, routeHook+"route")
	service := netip.MustParsePrefix("10.99.0.1/32")
	addAddress(ctx, t, service, "host-a")
	redisRoundTrip(ctx, t, redis, service.Addr())
}

// redisRoundTrip migrates Redis from host-a by way of the others and back, under 50 verifying clients.
func redisRoundTrip(ctx context.Context, t *testing.T, redis server, at netip.Addr) {
	t.Helper()
	l := &load{t: t, ctx: ctx, at: netip.AddrPortFrom(at, 7400), over: make(chan struct{})}
	process := l.start(redis)
	t.Cleanup(func() { l.stop(ctx) })
	redis.load(l)
	awaitProgress(l)
	for _, to := range []string{"host-b", "host-c", "host-a"} {
		l.forget()
		moved(ctx, t, process, to)
		awaitProgress(l)
		t.Logf("longest client stall: %v", l.longest())
	}
	l.end()
	if err := redis.after(l); err != nil {
		t.Error(err)
	}
}

// awaitProgress waits until every client has received two more answers. The first may predate the call.
func awaitProgress(l *load) {
	l.t.Helper()
	l.mu.Lock()
	want := make(map[*client]int)
	for _, c := range l.clients {
		want[c] = c.answers + 2
	}
	l.mu.Unlock()
	err := testbed.Await(l.ctx, "answers to all clients", func() (bool, error) {
		l.mu.Lock()
		defer l.mu.Unlock()
		maps.DeleteFunc(want, func(c *client, n int) bool { return c.answers >= n })
		return len(want) == 0 || l.t.Failed(), nil
	})
	if err != nil {
		l.t.Fatal(err)
	}
}

// TestRoutedAddress follows an address from add to rm, with the same clients connected throughout.
func TestRoutedAddress(t *testing.T) {
	testenv.Long(t)
	for family, prefix := range map[string]string{"4": "10.99.0.1/32", "6": "fd99::1/128"} {
		t.Run("IPv"+family, func(t *testing.T) {
			ctx := limit(t, 2*testenv.Timeout)
			routedLab(ctx, t)
			address := netip.MustParsePrefix(prefix).Addr()
			at := netip.AddrPortFrom(address, 7352)
			route := func() string { return on(ctx, t, "router", "ip", "-"+family, "route", "show", prefix) }
			mustPrint(ctx, t, fmt.Sprintf("address add --host host-a %v/24", address), 2, prefix)
			mustPrint(ctx, t, "address add --host host-a "+prefix, 0, "no address hook")
			move := fmt.Sprint("move --from host-a --to host-b ", launchEcho(ctx, t, at.String()).PID)
			mustPrint(ctx, t, move, 2, "migratectl hook set NAME --at address-assign")

			setHook(ctx, t, routeHook+"missing")
			mustPrint(ctx, t, "address add --host host-a "+prefix, 1, "its route was not")
			mustPrint(ctx, t, "address ls", 0, "route-failed")
			mustPrint(ctx, t, move, 2, "hook-failed")

			setHook(ctx, t, routeHook+"flaky")
			mustPrint(ctx, t, "address add --host host-a "+prefix, 0)
			clients := dialAll(ctx, t, at, 5)
			servedBy := func(name string, step func()) {
				t.Helper()
				mustServe(t, clients, step)
				if now := route(); !strings.Contains(now, "dev "+name) {
					t.Fatalf("the route is %q, want it via %s", now, name)
				}
				for _, c := range clients {
					if err := c.Ask(); err != nil {
						t.Fatal(err)
					}
				}
				mustEcho(ctx, t, at.String())
			}
			servedBy("host-a", func() { mustPrint(ctx, t, move, 3, "the reply was lost") })
			setHook(ctx, t, routeHook+"route")
			servedBy("host-a", func() { mustPrint(ctx, t, move+" --rehearse", 0) })
			servedBy("host-b", func() { mustPrint(ctx, t, "drain host-a --to host-b", 0, "host-a is safe to reboot") })
			servedBy("host-b", func() {
				agent := host(t, "host-b").Daemon("agent")
				if err := errors.Join(agent.Stop(ctx), agent.Start(ctx)); err != nil {
					t.Error(err)
				}
				agentAnswers(ctx, t, "host-b")
			})
			servedBy("host-b", func() {
				if err := host(t, "host-a").Vanish(); err != nil {
					t.Error(err)
				}
			})
			if err := testbed.Await(ctx, "a leader without host-a", func() (bool, error) {
				code, _, err := bed.Run(ctx, nil, "address", "ls")
				return code == 0, err
			}); err != nil {
				t.Fatal(err)
			}
			mustPrint(ctx, t, "address rm "+address.String(), 0, "Removed")
			if now := route(); now != "" || has(t, "host-b", address) {
				t.Errorf("the address or its route %q is left", now)
			}
		})
	}
}
