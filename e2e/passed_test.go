package e2e

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// TestPassedSockets: TCP, UDP and unix sockets that are on their way in a unix socket alone go along: their
// peers go on with them, at a service address and at the host's own.
func TestPassedSockets(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	ctx := limit(t, 3*time.Minute)
	p := netip.MustParsePrefix("10.77.0.127/24")
	const port = 7395
	service := func(port uint16) netip.AddrPort { return netip.AddrPortFrom(p.Addr(), port) }
	addAddress(ctx, t, p, "host-a")
	server := start(ctx, t, "host-a", "python3", script(t, "handing.py"), p.Addr().String(), fmt.Sprint(port), "$ASK")
	patient := func(conn net.Conn) {
		t.Helper()
		if err := conn.SetDeadline(time.Now().Add(testenv.Timeout)); err != nil {
			t.Fatal(err)
		}
	}
	hears := func(conn net.Conn, want string) {
		t.Helper()
		patient(conn)
		got := make([]byte, len(want))
		if _, err := io.ReadFull(bufio.NewReaderSize(conn, len(want)), got); err != nil || string(got) != want {
			t.Fatalf("%v says %q, not %q: %v%s", conn.RemoteAddr(), got, want, err, bed.Logs("host-a", "host-b"))
		}
	}
	says := func(conn net.Conn, what string) {
		t.Helper()
		patient(conn)
		if _, err := io.WriteString(conn, what); err != nil {
			t.Fatal(err)
		}
	}
	orders := dialOnce(t, service(port+2))
	clients := []net.Conn{dialOnce(t, service(port)), dialOnce(t, netip.AddrPortFrom(host(t, "host-a").Address(), port+1))}
	says(orders, "accept\n")
	hears(orders, "done\n")
	clients = append(clients, openUDP(t, 0, service(port)))
	n := 0
	// They go on while f does what it does with the process.
	during := func(f func()) {
		t.Helper()
		n++
		line := fmt.Sprintf("line %d\n", n)
		for _, c := range clients {
			says(c, line)
		}
		f()
		says(orders, "use\n")
		for _, c := range clients {
			hears(c, "heard "+line)
		}
		for _, at := range []netip.AddrPort{service(port), netip.AddrPortFrom(host(t, server.Host).Address(), port+1)} {
			if got := ask(t, "client", at); got != "heard next" {
				t.Fatalf("%v says %q", at, got)
			}
		}
		hears(orders, "done\n")
	}
	for range trips {
		for _, to := range []string{"host-b", "host-a"} {
			during(func() {
				if r, err := bed.Move(ctx, server, to, "--rehearse"); err != nil || r.State != migrate.StateRehearsed {
					t.Fatalf("rehearsing: %v, %s, %s", err, r.State, r.Stderr)
				}
			})
			during(func() { moved(ctx, t, server, to) })
		}
	}
	// Agents that take over find them, too.
	for _, test := range []struct {
		victim, held, point string
		outcome             migrate.State
	}{{source, "host-a", "promising", migrate.StateAborted}, {destination, "host-b", "committing", migrate.StateDone}} {
		during(func() {
			f := &fault{t: t, ctx: ctx, process: server}
			f.holdAt(test.held, test.point)
			f.begin()
			f.await("the migration to be held", f.isHeld)
			f.await("the "+test.victim+" to be back", f.kill(test.victim))
			if r := settled(ctx, t, f.id); r.State != test.outcome {
				t.Fatalf("after the end of the %s: %s, %s%s", test.victim, r.State, r.Reason, bed.Logs("host-a", "host-b"))
			}
			if test.outcome == migrate.StateDone {
				server.Host = "host-b"
			}
		})
	}
}
