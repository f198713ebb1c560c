package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

// steppedRoute is the example hook, but waits for the test before and after it changes the route.
const steppedRoute = `#!/bin/sh
[ "$1" = address-assign ] || exec "${0%/*}/route" "$1"
step() { : >"$0.$1"; while [ -e "$0.$1" ]; do sleep 0.02; done; }
step before
"${0%/*}/route" "$1" || exit
step after
! rm "$0.fail" 2>/dev/null
`

// A detourTest is an echo server on host-a, with clients at a routed address.
type detourTest struct {
	*testing.T
	ctx     context.Context
	at      netip.AddrPort
	hook    string
	server  *testbed.Process
	clients testbed.Clients
}

func newDetourTest(t *testing.T, prefix string) *detourTest {
	ctx := limit(t, 2*testenv.Timeout)
	routedLab(ctx, t)
	d := steppedAddress(ctx, t, prefix)
	d.server = launchEcho(ctx, t, d.at.String())
	d.clients = dialAll(ctx, t, d.at, 3)
	return d
}

// steppedAddress adds the address and the hook to the current lab.
func steppedAddress(ctx context.Context, t *testing.T, prefix string) *detourTest {
	service := netip.MustParsePrefix(prefix)
	d := &detourTest{T: t, ctx: ctx, at: netip.AddrPortFrom(service.Addr(), 7352), hook: filepath.Join(bed.Lab.HooksDir(), "stepped")}
	setHook(ctx, t, routeHook+"route")
	mustPrint(ctx, t, "address add --host host-a "+prefix, 0)
	d.must(os.WriteFile(d.hook, []byte(steppedRoute), 0o700))
	setHook(ctx, t, routeHook+"stepped")
	return d
}

func (d *detourTest) must(err error) {
	d.Helper()
	if err != nil {
		d.Fatal(err)
	}
}

// pass lets the hook go on from a step, once established and new connections have been served there.
func (d *detourTest) pass(step string, meanwhile ...func()) {
	d.Helper()
	d.must(testbed.Await(d.ctx, "the hook's step "+step, func() (bool, error) {
		_, err := os.Stat(d.hook + "." + step)
		return err == nil, nil
	}))
	for _, f := range meanwhile {
		f()
	}
	d.served()
	d.must(os.Remove(d.hook + "." + step))
}

func (d *detourTest) served() {
	d.Helper()
	for _, c := range d.clients {
		d.must(c.Ask())
	}
	mustEcho(d.ctx, d.T, d.at.String())
}

// ends waits for the outcome of a migration, and for the end of its detour.
func (d *detourTest) ends(id string, want migrate.State) {
	d.Helper()
	var r migrate.Report
	d.must(testbed.Await(d.ctx, "the end of the migration", func() (bool, error) {
		out, _ := bed.Command(d.ctx, "show", id, "--json").Output() // the exit code is the outcome's
		err := json.Unmarshal(out, &r)
		return r.Settled, err
	}))
	if r.State != want {
		d.Fatalf("the migration is %s (%s), want %s", r.State, r.Reason, want)
	}
	d.closedOn(r.From, r.To)
}

// closedOn waits until the hosts have no detour, and checks that clients are served without it.
func (d *detourTest) closedOn(hosts ...string) {
	d.Helper()
	for _, name := range hosts {
		d.must(testbed.Await(d.ctx, "the end of the detour on "+name, func() (bool, error) {
			return !strings.Contains(on(d.ctx, d.T, name, "nft", "list", "tables"), "detour"), nil
		}))
	}
	d.served()
}

// Clients are served at each step of a route's change, behind a router that filters source addresses.
func TestDetour(t *testing.T) {
	for _, prefix := range []string{"10.99.0.1/32", "fd99::1/128"}[:testenv.Size(1, 2)] {
		t.Run(prefix, func(t *testing.T) {
			d := newDetourTest(t, prefix)
			d.must(os.WriteFile(d.hook+".fail", nil, 0o600))
			id := detached(d.ctx, t, d.server, "host-b")
			for _, step := range []string{"before", "after", "before", "after"} { // there and back
				d.pass(step)
			}
			d.ends(id, migrate.StateAborted)

			for _, to := range []string{"host-b", "host-a"} {
				id = detached(d.ctx, t, d.server, to)
				d.pass("before")
				d.pass("after")
				d.ends(id, migrate.StateDone)
				d.server.Host = to
			}
		})
	}
}

// The packets of a published port pass the host's NAT after the tunnel.
func TestContainerDetour(t *testing.T) {
	testenv.Long(t)
	s := docker29.startIn(t, "", routedLabWith)
	d := steppedAddress(s.ctx, t, "10.99.0.1/32")
	for _, name := range []string{"host-a", "host-b"} {
		s.sh(name, "nft add rule inet lab forward ct status dnat accept")
	}
	const echo = `nc -ll -p 7000 -e sh -c 'while read line; do echo $line $((n+=1)); done'`
	s.sh("host-a", fmt.Sprintf("%s --name echo -p %d:7000 localhost/test %s", runImage, d.at.Port(), echo))
	s.await("host-a", "/run/rt exec echo netstat -ltn | grep -q 7000")
	d.clients = dialAll(s.ctx, t, d.at, 3)
	d.served()
	for _, to := range []string{"host-b", "host-a"} {
		var r migrate.Report
		if code, stderr := s.ctl(&r, fmt.Sprintf("move --detach --container echo --with-address %v --from %s --to %s", d.at.Addr(), opposite(to), to)); code != 0 {
			t.Fatalf("exit code %d: %s", code, stderr)
		}
		d.pass("before")
		d.pass("after")
		d.ends(r.ID, migrate.StateDone)
	}
}

func TestDetourOutlivesAgents(t *testing.T) {
	testenv.Long(t)
	d := newDetourTest(t, "10.99.0.1/32")
	id := detached(d.ctx, t, d.server, "host-b")
	d.pass("before")
	d.pass("after", func() {
		agents := []*lab.Daemon{host(t, "host-a").Daemon("agent"), host(t, "host-b").Daemon("agent")}
		d.must(errors.Join(agents[0].Stop(d.ctx), agents[1].Stop(d.ctx)))
		d.served()
		d.must(errors.Join(agents[0].Start(d.ctx), agents[1].Start(d.ctx)))
	})
	d.pass("before")
	d.pass("after")
	d.ends(id, migrate.StateAborted)
}

// oneWayRoute is the example hook, but never assigns to host-a, and can fail after it has changed the route.
const oneWayRoute = `#!/bin/sh
[ "$1 $(uname -n)" != "address-assign host-a" ] && "${0%/*}/route" "$1" || exit
[ "$1" != address-assign ] || ! rm "$0.fail" 2>/dev/null
`

// A route that cannot return keeps its detour until another migration has taken the process away.
func TestDetourAfterFailedReturn(t *testing.T) {
	testenv.Long(t)
	for _, to := range []string{"host-b", "host-c"} {
		t.Run(to, func(t *testing.T) {
			d := newDetourTest(t, "10.99.0.1/32")
			d.must(errors.Join(os.WriteFile(d.hook, []byte(oneWayRoute), 0o700), os.WriteFile(d.hook+".fail", nil, 0o600)))
			mustPrint(d.ctx, t, fmt.Sprint("move --from host-a --to host-b ", d.server.PID), 3)
			d.served()
			mustServe(t, d.clients, func() { moved(d.ctx, t, d.server, to) })
			d.closedOn(allHosts...)
		})
	}
}

// Without a detour, the route still moves, and preflight says why the process waits for it.
func TestNoDetour(t *testing.T) {
	testenv.Long(t)
	d := newDetourTest(t, "10.99.0.1/32")
	setHook(d.ctx, t, routeHook+"route")
	const frozen = "frozen while the address hook runs"
	remove := addRule(d.ctx, t, "host-b", "inet", inputHook, "udp dport 7422 drop")
	mustServe(t, d.clients, func() {
		mustPrint(d.ctx, t, fmt.Sprint("move --from host-a --to host-b ", d.server.PID), 0, frozen, "allow UDP port 7422")
	})
	remove()
	_, err := bed.Start(d.ctx, "host-b", "python3", "-c", `import signal, socket
s = socket.socket(); s.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0"); s.bind(("", 7353)); s.listen()
print("ready", flush=True); signal.pause()`)
	d.must(err)
	mustServe(t, d.clients, func() {
		mustPrint(d.ctx, t, fmt.Sprint("move --from host-b --to host-a ", d.server.PID), 0, frozen, "bound to the device eth0")
	})
}
