package e2e

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// dialAll connects clients from the outside world to an address, until the test is over.
func dialAll(ctx context.Context, t *testing.T, to netip.AddrPort, n int) testbed.Clients {
	t.Helper()
	all, err := bed.DialAll(ctx, "client", to, n, testbed.Line)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = all.Close() }) // has ended, if the test has not failed
	return all
}

// dialOnce connects from the outside world to an address, until the test is over.
func dialOnce(t *testing.T, to netip.AddrPort) net.Conn {
	t.Helper()
	return dialBy(t, to, net.Dialer{})
}

func dialBy(t *testing.T, to netip.AddrPort, dialer net.Dialer) net.Conn {
	t.Helper()
	dialer.Timeout = testenv.Timeout
	var conn net.Conn
	if err := within(t, "client", func() (err error) {
		conn, err = dialer.Dial("tcp", to.String())
		return err
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() }) // may be closed already
	return conn
}

// mustServe has clients ask while f goes on, and fails the test if they are not answered.
func mustServe(t *testing.T, clients testbed.Clients, f func()) testbed.Seen {
	t.Helper()
	seen := clients.During(f)
	for _, err := range seen.Errors {
		t.Error(err)
	}
	return seen
}

// TestNewConnections: clients that connect, ask and end, again and again, are served
// without a second SYN, whatever the server is just doing.
func TestNewConnections(t *testing.T) {
	testenv.Long(t)
	for i, service := range []string{"10.77.0.105/24", "fd77::105/64"} {
		t.Run([]string{"IPv4", "IPv6"}[i], func(t *testing.T) {
			ctx := limit(t, 3*time.Minute)
			p := netip.MustParsePrefix(service)
			at := netip.AddrPortFrom(p.Addr(), 7342)
			addAddress(ctx, t, p, "host-a")
			server := start(ctx, t, "host-a", "$BIN/workload", "memory", "-size", "16MiB", "-echo", at.String(), "-ask", "$ASK")
			for _, to := range route(trips) {
				mustConnect(ctx, t, at, func() migrate.Report { return moved(ctx, t, server, to) })
			}
			for range trips {
				mustConnect(ctx, t, at, func() migrate.Report { return rehearsed(ctx, t, server, "host-b") })
			}
		})
	}
}

// mustConnect has clients do so while their server stands still in f.
func mustConnect(ctx context.Context, t *testing.T, at netip.AddrPort, f func() migrate.Report) {
	t.Helper()
	over := make(chan struct{})
	var asking sync.WaitGroup
	var mu sync.Mutex
	var served, again int
	var longest time.Duration
	for i := range 4 {
		asking.Go(func() {
			for {
				select {
				case <-over:
					return
				case <-time.After(time.Millisecond):
				}
				begun := time.Now()
				c, err := bed.Dial(ctx, "client", at, testbed.Line)
				var syns, segments int // sent again
				if err == nil {
					syns, err = c.SentAgain() // it has sent nothing else yet
				}
				if err == nil {
					err = c.Ask()
				}
				if err == nil {
					segments, err = c.SentAgain()
				}
				if err == nil {
					err = c.End()
				}
				if err != nil {
					t.Errorf("client %d: %v", i, err)
					return
				}
				took := time.Since(begun)
				if segments > 0 {
					t.Logf("client %d has sent %d segments again; all took %v", i, segments, took)
				}
				mu.Lock()
				served, again, longest = served+1, again+syns, max(longest, took)
				mu.Unlock()
			}
		})
	}
	var r migrate.Report
	func() {
		defer asking.Wait()
		defer close(over) // f may end the goroutine
		r = f()
	}()
	if t.Failed() {
		t.Fatal(bed.Logs("host-a", "host-b"))
	}
	t.Logf("%d connections, of which the slowest took %v; %d SYNs were sent again", served, longest, again)
	if again > 0 && r.DowntimeMS < 500 { // after a second, for some of which they were held before the freeze
		t.Error("SYNs were sent again")
	}
}

// rehearsed rehearses a move, after which the process goes on where it is.
func rehearsed(ctx context.Context, t *testing.T, p *testbed.Process, to string) migrate.Report {
	t.Helper()
	r, err := bed.Move(ctx, p, to, "--rehearse")
	if err != nil || r.State != migrate.StateRehearsed {
		t.Fatalf("rehearsing: %v, %s, %s", err, r.State, r.Stderr)
	}
	t.Logf("a rehearsal: stood still for %.1f ms: %s", r.DowntimeMS, phases(r.Report))
	return r.Report
}

// TestConnections: clients that ask without a pause get every answer, whatever host their
// server is on, and do not notice.
func TestConnections(t *testing.T) {
	need(t, "python3")
	for i, service := range []string{"10.77.0.104/24", "fd77::104/64"} {
		p := netip.MustParsePrefix(service)
		at := netip.AddrPortFrom(p.Addr(), 7341)
		for name, server := range map[string][]string{
			"python": {"python3", script(t, "count.py"), at.Addr().String(), fmt.Sprint(at.Port()), "$ASK"},
			"go":     {"$BIN/workload", "memory", "-size", "16MiB", "-echo", at.String(), "-ask", "$ASK"},
		} {
			t.Run(name+" "+[]string{"IPv4", "IPv6"}[i], func(t *testing.T) {
				ctx := limit(t, 3*time.Minute)
				awaitAnswers(t)
				addAddress(ctx, t, p, "host-a")
				server := start(ctx, t, "host-a", server...)
				clients := dialAll(ctx, t, at, map[string]int{"python": 10, "go": 20}[name]) // from 16, they are read in one pass
				wire := newTap(t, at)
				for _, to := range route(trips) {
					var r migrate.Report
					seen := mustServe(t, clients, func() { r = moved(ctx, t, server, to) })
					if t.Failed() {
						t.Fatal(bed.Logs("host-a", "host-b"))
					}
					t.Logf("%d requests, the longest stall was %v", seen.Requests, seen.Longest)
					if again := wire.judge(r.From, to); len(again) > 0 {
						t.Errorf("segments came again: %v", again)
					}
					if !slices.Equal(r.Addresses, []netip.Prefix{p}) {
						t.Errorf("%v went along, and not %s", r.Addresses, p)
					}
					for _, what := range []string{"congestion window and round-trip estimate", "those clients must retry"} {
						if !slices.ContainsFunc(r.Warnings, func(f migrate.Finding) bool {
							return f.Code == migrate.CodeRecreated && strings.Contains(f.Detail, what)
						}) {
							t.Errorf("no warning of %s: %v", what, r.Warnings)
						}
					}
					mustBeAt(ctx, t, p, to)
				}
				seen := mustServe(t, clients, func() { rehearsed(ctx, t, server, "host-b") })
				t.Logf("in a rehearsal the longest stall was %v", seen.Longest)
				if again := wire.judge("host-a"); len(again) > 0 {
					t.Errorf("segments came again: %v", again)
				}
				if err := clients.End(); err != nil {
					t.Error(err)
				}
			})
		}
	}
}

// TestClosingMeanwhile: to look at a running process does not keep open what it closes.
func TestClosingMeanwhile(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	ctx := limit(t, 2*time.Minute)
	addAddress(ctx, t, alongFault, "host-a")
	p := start(ctx, t, "host-a", "python3", script(t, "closing.py"), "$ASK")
	for _, to := range slices.Concat(route(trips), route(trips)) {
		moved(ctx, t, p, to, "--with-address", alongFault.Addr().String())
	}
	// The kernel has no way at all to look without a reference, if for a few instructions.
	if n := strings.Count(p.Output(), "stale"); n > trips {
		t.Errorf("epoll has reported %d descriptors that were closed", n)
	}
}
