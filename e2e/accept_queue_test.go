package e2e

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// A waiter is a client that is not accepted yet.
type waiter struct {
	*net.TCPConn
	lines *bufio.Reader
	first string // what it says, by and by
}

func dialWaiter(t *testing.T, to netip.AddrPort) *waiter {
	t.Helper()
	return newWaiter(t, dialOnce(t, to))
}

func newWaiter(t *testing.T, c net.Conn) *waiter {
	t.Helper()
	conn := c.(*net.TCPConn)
	// It is to hear what becomes of it without asking.
	if err := errors.Join(conn.SetDeadline(time.Now().Add(5*time.Minute)), conn.SetKeepAlive(false)); err != nil {
		t.Fatal(err)
	}
	return &waiter{TCPConn: conn, lines: bufio.NewReader(conn)}
}

func (w *waiter) say(t *testing.T, text string) {
	t.Helper()
	w.first += text
	if _, err := io.WriteString(w, text); err != nil {
		t.Fatal(err)
	}
}

// talk has it say something, and the next thing when the host there has acknowledged that, until over: what is lost is
// not followed by anything that could tell.
func (w *waiter) talk(over <-chan struct{}) error {
	raw, err := w.SyscallConn()
	if err != nil {
		return err
	}
	for {
		if _, err := io.WriteString(w, "."); err != nil {
			return err
		}
		w.first += "."
		for unacknowledged := 1; unacknowledged > 0; <-time.After(100 * time.Microsecond) {
			controlled := raw.Control(func(fd uintptr) { unacknowledged, err = unix.IoctlGetInt(int(fd), unix.SIOCOUTQ) })
			if err = errors.Join(controlled, err); err != nil {
				return err
			}
		}
		select {
		case <-over:
			return nil
		default:
		}
	}
}

// A slow server accepts only as many clients as it is told to.
type slow struct {
	*testbed.Process
	at     netip.AddrPort
	orders *waiter
	number int // of those that it has accepted
}

// startSlow starts one on host-a, which listens at an address and is found at another one.
func startSlow(ctx context.Context, t *testing.T, listen string, at netip.AddrPort, protocol string) *slow {
	t.Helper()
	p := start(ctx, t, "host-a", "python3", script(t, "slow.py"), listen, fmt.Sprint(at.Port()), protocol, "$ASK")
	return &slow{Process: p, at: at, orders: dialWaiter(t, netip.AddrPortFrom(at.Addr(), at.Port()+1))}
}

// accept has it accept those that wait, which are to be these, in this order.
func (s *slow) accept(t *testing.T, clients ...*waiter) {
	t.Helper()
	if _, err := fmt.Fprintln(s.orders, len(clients)); err != nil {
		t.Fatal(err)
	}
	for i, c := range clients {
		s.number++
		got, err := c.lines.ReadString('\n')
		want := fmt.Sprintf("%d %d %v\n", s.number, len(c.first), c.LocalAddr().(*net.TCPAddr).IP)
		if err != nil || strings.Replace(got, "::ffff:", "", 1) != want {
			t.Fatalf("client %d hears %q, not %q: %v%s", i, got, want, err, bed.Logs("host-a", "host-b", "host-c"))
		}
	}
	if got, err := s.orders.lines.ReadString('\n'); err != nil || got != fmt.Sprintf("done %d\n", s.number) {
		t.Fatalf("the server says %q: %v", got, err)
	}
}

// mustLeave makes sure that a move that does not come to its end leaves those that wait as they are.
func (s *slow) mustLeave(ctx context.Context, t *testing.T) {
	t.Helper()
	left := []*waiter{dialWaiter(t, s.at), dialWaiter(t, s.at)}
	left[0].say(t, "early\n")
	rehearsed(ctx, t, s.Process, "host-b")
	left[1].say(t, "late\n")
	s.accept(t, left...)
}

// TestAcceptQueue: clients that wait to be accepted wait on the new host, in their order and
// with what they have said, and the program accepts them there.
func TestAcceptQueue(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	for i, test := range []struct{ name, service, protocol string }{
		{"IPv4", "10.77.0.112/24", "tcp"},
		{"IPv6", "fd77::112/64", "tcp"},
		{"MPTCP", "10.77.0.113/24", "mptcp"},
		{"bound", "10.77.0.115/24", "bound"},
		{"bound IPv6", "fd77::115/64", "bound"},
		{"without SO_REUSEADDR", "fd77::113/64", "plain"},
	} {
		t.Run(test.name, func(t *testing.T) {
			ctx := limit(t, 3*time.Minute)
			p := netip.MustParsePrefix(test.service)
			at := netip.AddrPortFrom(p.Addr(), uint16(7671+2*i))
			addAddress(ctx, t, p, "host-a")
			server := startSlow(ctx, t, at.Addr().String(), at, test.protocol)
			awaitAnswers(t)
			for _, to := range route(trips) {
				from, wire := server.Host, newTap(t, at)
				clients := make([]*waiter, 8)
				for i := range clients {
					clients[i] = dialWaiter(t, at)
				}
				clients[0].say(t, "a line\n")
				clients[1].say(t, strings.Repeat("x", 100_000))
				clients[2].say(t, "all that there is\n")
				if err := clients[2].CloseWrite(); err != nil {
					t.Fatal(err)
				}
				clients[3].say(t, "half a ")
				var talking errgroup.Group
				over := make(chan struct{})
				for _, c := range clients[6:] {
					talking.Go(func() error { return c.talk(over) })
				}
				moved(ctx, t, server.Process, to)
				close(over)
				if err := talking.Wait(); err != nil {
					t.Fatal(err)
				}
				for _, c := range clients[6:] {
					c.say(t, "\n")
				}
				clients[1].say(t, strings.Repeat("y", 300_000)+"\n")
				clients[3].say(t, "line\n")
				clients[4].say(t, "later\n")
				clients[5].say(t, strings.Repeat("z", 500_000)+"\n")
				server.accept(t, clients...)
				again := wire.judge(from, to)
				if lost := slices.DeleteFunc(again, func(r repeat) bool { return !r.timedOut }); len(lost) > 0 {
					t.Errorf("clients have waited in vain until they have sent again: %+v", lost)
				}
			}
			server.mustLeave(ctx, t)
			if test.protocol == "mptcp" {
				server.mustStay(ctx, t)
			}
		})
	}
}

// mustStay makes sure that a client that could use several paths, and so cannot be handed over, keeps the server
// where it is until it is accepted, and is served.
func (s *slow) mustStay(ctx context.Context, t *testing.T) {
	t.Helper()
	dialer := net.Dialer{Timeout: testenv.Timeout}
	dialer.SetMultipathTCP(true)
	var conn net.Conn
	if err := within(t, "client", func() (err error) {
		conn, err = dialer.Dial("tcp", s.at.String())
		return err
	}); err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	several, plain := newWaiter(t, conn), dialWaiter(t, s.at)
	if multipath, err := several.MultipathTCP(); err != nil || !multipath {
		t.Fatalf("it does not use MPTCP: %v", err)
	}
	r, err := bed.Move(ctx, s.Process, "host-b")
	if err != nil || r.State != migrate.StateAborted || !strings.Contains(r.Stderr, "(MPTCP)") {
		t.Fatalf("moving: %v, %s, %s", err, r.State, r.Stderr)
	}
	several.say(t, "over several paths\n")
	plain.say(t, "over one\n")
	s.accept(t, several, plain)
}

// TestGuestsWait: those who wait at the host's own address do so, too, also when the server moves on
// and comes back before it has accepted them.
func TestGuestsWait(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	for i, test := range []struct {
		name, listen, protocol string
		ipv6                   bool
	}{
		{"IPv4", "0.0.0.0", "tcp", false},
		{"IPv6", "::", "tcp", true},
		{"MPTCP mapped", "::", "mptcp", false},
		{"bound", "0.0.0.0", "bound", false},
		{"bound IPv6", "::", "bound", true},
	} {
		t.Run(test.name, func(t *testing.T) {
			ctx := limit(t, 4*time.Minute)
			home := host(t, "host-a").Address()
			if test.ipv6 {
				home = host(t, "host-a").Address6()
			}
			at := netip.AddrPortFrom(home, uint16(7381+2*i))
			server := startSlow(ctx, t, test.listen, at, test.protocol)
			for range trips {
				wire := newTap(t, at)
				clients := make([]*waiter, 8)
				for i := range clients {
					clients[i] = dialWaiter(t, at)
				}
				clients[0].say(t, "a line\n")
				clients[1].say(t, strings.Repeat("x", 100_000))
				for _, i := range []int{2, 6} {
					clients[i].say(t, "all that there is\n")
					if err := clients[i].CloseWrite(); err != nil {
						t.Fatal(err)
					}
				}
				clients[3].say(t, "half a ")
				clients[5].say(t, strings.Repeat("x", 100_000))
				moved(ctx, t, server.Process, "host-b")
				clients[1].say(t, strings.Repeat("y", 300_000)+"\n")
				server.accept(t, clients[:3]...)
				clients[3].say(t, "line\n")
				wire.judge("host-a", "host-b")
				moved(ctx, t, server.Process, "host-c")
				clients[4].say(t, "later\n")
				server.accept(t, clients[3:5]...)
				wire.judge("host-b", "host-c")
				moved(ctx, t, server.Process, "host-a")
				clients[5].say(t, strings.Repeat("z", 500_000)+"\n")
				clients[7].say(t, "at last\n")
				server.accept(t, clients[5:]...)
				wire.judge("host-c", "host-a")
			}
			server.mustLeave(ctx, t)
		})
	}
}

// TestDeferredClients: who has said nothing yet to a listener that waits for that (TCP_DEFER_ACCEPT) is connected
// all the same, and says it on the new host, or the one after that.
func TestDeferredClients(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	for i, test := range []struct{ name, service string }{
		{"IPv4", "10.77.0.114/24"}, {"IPv6", "fd77::114/64"}, {"at home", ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			ctx := limit(t, 4*time.Minute)
			port := uint16(7411 + 2*i)
			at, listen := netip.AddrPortFrom(host(t, "host-a").Address(), port), "0.0.0.0"
			if test.service != "" {
				p := netip.MustParsePrefix(test.service)
				at, listen = netip.AddrPortFrom(p.Addr(), port), p.Addr().String()
				addAddress(ctx, t, p, "host-a")
			}
			server := startSlow(ctx, t, listen, at, "deferred")
			for range trips {
				wire := newTap(t, at)
				clients := []*waiter{dialWaiter(t, at), dialWaiter(t, at)}
				clients[0].say(t, "a line\n")
				moved(ctx, t, server.Process, "host-b")
				wire.judge("host-a", "host-b")
				server.accept(t, clients[0])
				moved(ctx, t, server.Process, "host-c")
				clients[1].say(t, strings.Repeat("x", 100_000)+"\n")
				server.accept(t, clients[1])
				wire.judge("host-b", "host-c")
				moved(ctx, t, server.Process, "host-a")
			}
			server.mustLeave(ctx, t)
		})
	}
}

// TestGuestsWaitNear: those who wait may be on the host that the server comes to, but not on the one that
// it leaves.
func TestGuestsWaitNear(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	ctx := limit(t, 2*time.Minute)
	at := netip.AddrPortFrom(host(t, "host-a").Address(), 7407)
	server := startSlow(ctx, t, "0.0.0.0", at, "tcp")
	dial := func(from string) *waiter {
		t.Helper()
		c, err := bed.Dial(ctx, from, at, testbed.Line)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Conn.Close() })
		w := newWaiter(t, c.Conn)
		w.say(t, "from "+from+"\n")
		return w
	}
	clients := []*waiter{dial("host-b"), dial("host-c"), dial("host-b")}
	moved(ctx, t, server.Process, "host-b")
	server.accept(t, clients...)
	moved(ctx, t, server.Process, "host-a")
	local := dial("host-a")
	r, err := bed.Move(ctx, server.Process, "host-b")
	if name := local.LocalAddr().String(); err != nil || r.State != migrate.StateAborted || !strings.Contains(r.Reason, "still in the accept queue: "+at.String()+" and "+name) {
		t.Fatalf("with a client on its host: %v, %s, %s", err, r.State, r.Reason)
	}
	server.accept(t, local)
}

// TestGuestsNew: whoever connects to the host's own address while the server leaves is served, or refused
// as it has left, without a second SYN.
func TestGuestsNew(t *testing.T) {
	testenv.Long(t)
	ctx := limit(t, 4*time.Minute)
	at := netip.AddrPortFrom(host(t, "host-a").Address(), 7388)
	server := start(ctx, t, "host-a", "$BIN/workload", "memory", "-size", "16MiB", "-echo", fmt.Sprint(":", at.Port()), "-ask", "$ASK")
	for range trips {
		var asking sync.WaitGroup
		var served atomic.Int64
		refused := make([]time.Duration, 4) // after that
		for i := range refused {
			asking.Go(func() {
				for {
					begun := time.Now()
					c, err := bed.Dial(ctx, "client", at, testbed.Line)
					if errors.Is(err, unix.ECONNREFUSED) {
						refused[i] = time.Since(begun)
						return
					}
					if err == nil {
						err = c.Ask()
					}
					if err == nil {
						err = c.End()
					}
					if err != nil {
						t.Errorf("client %d: %v", i, err)
						return
					}
					served.Add(1)
				}
			})
		}
		r := moved(ctx, t, server, "host-b")
		asking.Wait()
		if slices.Max(refused) >= time.Second && r.TotalMS < 800 { // after a second a SYN is sent again
			t.Errorf("clients were refused after %v", refused)
		}
		if t.Failed() {
			t.Fatal(bed.Logs("host-a", "host-b"))
		}
		t.Logf("%d connections, refused after %v", served.Load(), refused)
		moved(ctx, t, server, "host-a")
	}
}

// TestGuestsWaitKilled kills agents while clients wait at the host's own address: they are as they were
// where the process stays, and reset where nobody could hand them over.
func TestGuestsWaitKilled(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	for i, test := range []struct {
		held, point, victim string
		state               migrate.State
	}{
		{"host-b", "built", source, migrate.StateAborted},
		{"host-a", "promised", source, migrate.StateDone},
		{"host-b", "committing", destination, migrate.StateDone},
	} {
		t.Run(test.point+" "+test.victim, func(t *testing.T) {
			ctx := limit(t, 2*time.Minute)
			at := netip.AddrPortFrom(host(t, "host-a").Address(), uint16(7401+2*i))
			server := startSlow(ctx, t, "0.0.0.0", at, "tcp")
			f := &fault{t: t, ctx: ctx, process: server.Process}
			f.holdAt(test.held, test.point)
			clients := []*waiter{dialWaiter(t, at), dialWaiter(t, at)}
			clients[0].say(t, "a line\n")
			f.begin()
			f.await("the migration to be held", f.isHeld)
			back := f.kill(test.victim)
			f.letGo()
			f.await("the "+test.victim+" to be back", back)
			if r := settled(ctx, t, f.id); r.State != test.state {
				t.Fatalf("%s: %s%s", r.State, r.Reason, bed.Logs("host-a", "host-b"))
			}
			if test.state == migrate.StateAborted {
				late := dialWaiter(t, at)
				for _, c := range []*waiter{clients[1], late} {
					c.say(t, "another one\n")
				}
				server.accept(t, append(clients, late)...)
				return
			}
			server.Host = "host-b"
			for i, c := range clients {
				if _, err := c.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
					t.Errorf("client %d: %v%s", i, err, bed.Logs("host-a", "host-b"))
				}
			}
			server.accept(t) // it runs
		})
	}
}
