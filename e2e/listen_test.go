package e2e

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// ask connects from one host to an address, sends a line, returns the answer and
// waits for the end of the connection.
func ask(t *testing.T, from string, to netip.AddrPort) string {
	t.Helper()
	answer, err := tryAsk(t, from, to)
	if err != nil {
		t.Fatalf("asking %v from %s: %v", to, from, err)
	}
	return answer
}

func tryAsk(t *testing.T, from string, to netip.AddrPort) (answer string, err error) {
	err = within(t, from, func() error {
		conn, err := net.DialTimeout("tcp", to.String(), testenv.Timeout)
		if err != nil {
			return err
		}
		defer conn.Close()
		if err := conn.SetDeadline(time.Now().Add(testenv.Timeout)); err != nil {
			return err
		}
		if _, err := io.WriteString(conn, "next\n"); err != nil {
			return err
		}
		r := bufio.NewReader(conn)
		if answer, err = r.ReadString('\n'); err != nil {
			return err
		}
		// The end of the connection is this side's, and the server has closed its socket
		// when it has gone the other way, too: otherwise that would be in the way of a move.
		if err := conn.(*net.TCPConn).CloseWrite(); err != nil {
			return err
		}
		_, err = io.Copy(io.Discard, r)
		return err
	})
	return strings.TrimSpace(answer), err
}

// TestListeners moves programs that listen, and connects to them where they are.
// What they are asked for in the meantime shows that they are the same ones.
func TestListeners(t *testing.T) {
	testenv.Long(t)
	t.Run("python", func(t *testing.T) {
		need(t, "python3")
		ctx := limit(t, 3*time.Minute)
		const port = 7301
		p := start(ctx, t, "host-a", "python3", script(t, "listen.py"), fmt.Sprint(port), "$ASK")
		number := 0
		next := func(port uint16, six bool) {
			t.Helper()
			h := host(t, p.Host)
			a := h.Address()
			if six {
				a = h.Address6()
			}
			number++
			if got, want := ask(t, "client", netip.AddrPortFrom(a, port)), fmt.Sprintf("%d (77, 1, 2)", number); got != want && !six {
				t.Errorf("on %s: %q instead of %q", p.Host, got, want)
			} else if six && !strings.HasPrefix(got, fmt.Sprint(number, " ")) {
				t.Errorf("on %s: %q instead of number %d", p.Host, got, number)
			}
		}
		for range trips {
			for _, to := range []string{"host-b", "host-a"} {
				next(port, false)
				next(port+1, true)
				moved(ctx, t, p, to)
				next(port, false)
				next(port+1, true)
			}
		}
		if got := ask(t, "client", netip.AddrPortFrom(host(t, p.Host).Address(), port+2)); !strings.HasPrefix(got, fmt.Sprint(number+1, " ")) {
			t.Errorf("the socket that was bound and listens by now: %q", got)
		}
	})
	// Programs in Go listen by MPTCP.
	t.Run("go", func(t *testing.T) {
		ctx := limit(t, 3*time.Minute)
		p := start(ctx, t, "host-a", "$BIN/workload", "listen", "-port", "7311", "-ask", "$ASK")
		number := 0
		for range trips {
			for _, to := range []string{"host-b", "host-a"} {
				for range 2 {
					number++
					if got := ask(t, "client", netip.AddrPortFrom(host(t, p.Host).Address(), 7311)); got != fmt.Sprint(number) {
						t.Errorf("on %s: %q instead of %d", p.Host, got, number)
					}
					number++
					if got := ask(t, "client", netip.AddrPortFrom(host(t, p.Host).Address6(), 7311)); got != fmt.Sprint(number) {
						t.Errorf("on %s: %q instead of %d", p.Host, got, number)
					}
				}
				moved(ctx, t, p, to)
			}
		}
		content(ctx, t, p)
	})
}

// TestEarlyCaller: who connects to the destination's own address before the decision waits for that. He is served if the process
// comes, and refused if not: never accepted by a listener that goes away.
func TestEarlyCaller(t *testing.T) {
	testenv.Long(t)
	for outcome, want := range map[migrate.State]error{migrate.StateDone: nil, migrate.StateRehearsed: unix.ECONNREFUSED} {
		t.Run(string(outcome), func(t *testing.T) {
			need(t, "python3")
			const port = 7321
			f := &fault{t: t, ctx: limit(t, time.Minute)}
			f.process = start(f.ctx, t, "host-a", "python3", script(t, "listen.py"), fmt.Sprint(port), "$ASK")
			f.holdAt("host-b", "built")
			f.begin(fmt.Sprint("--rehearse=", outcome == migrate.StateRehearsed))
			f.await("the migration to be held", f.isHeld)
			there := host(t, "host-b")
			called := make(chan error, 2)
			for _, to := range []netip.AddrPort{netip.AddrPortFrom(there.Address(), port), netip.AddrPortFrom(there.Address6(), port+1)} {
				before := f.heldAt("host-b")
				go func() {
					_, err := tryAsk(t, "client", to)
					called <- err
				}()
				f.await("the destination to hold the call", func() bool { return f.heldAt("host-b") > before })
			}
			f.letGo()
			r := settled(f.ctx, t, f.id)
			if r.State == migrate.StateDone {
				f.process.Arrived(r)
			}
			for range cap(called) {
				if err := <-called; r.State != outcome || !errors.Is(err, want) {
					t.Errorf("the migration is %s (%s), and the caller is told: %v", r.State, r.Reason, err)
				}
			}
		})
	}
}
