package tcprepair

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

// An urgentCase is what the client sends, its urgent byte in upper case, and what the server does with it before
// it moves.
type urgentCase struct {
	name, sent string
	before     func(server end)
	end        bool // the client's FIN follows
	closed     bool // and the server's
}

func (e end) urgent() (byte, error) {
	b := make([]byte, 1)
	_, _, err := unix.Recvfrom(e.fd, b, unix.MSG_OOB|unix.MSG_DONTWAIT)
	return b[0], err
}

func readUrgent(e end) {
	if b, err := e.urgent(); b != 'U' || err != nil {
		e.t.Fatalf("urgent: %q, %v", b, err)
	}
}

var urgentCases = []urgentCase{
	{name: "first", sent: "Urest"},
	{name: "middle", sent: "beforeUafter"},
	{name: "last", sent: "beforeU"},
	{name: "alone", sent: "U"},
	{name: "much", sent: strings.Repeat("before", 50_000) + "U" + strings.Repeat("after", 50_000)},
	{name: "end", sent: "beforeUafter", end: true},
	{name: "much before the end", sent: strings.Repeat("before", 50_000) + "U" + strings.Repeat("after", 50_000), end: true},
	{name: "closed", sent: "beforeUafter", end: true, closed: true},
	{name: "last before the end", sent: "beforeU", end: true},
	{name: "come to", sent: "beforeUafter", before: func(server end) { server.read(6) }},
	{name: "passed", sent: "beforeUafter", before: func(server end) { server.read(7) }},
	{name: "read", sent: "beforeUafter", before: readUrgent},
	{name: "read, last", sent: "beforeU", before: readUrgent},
	{name: "read, last before the end", sent: "beforeU", before: readUrgent, end: true},
	{name: "read and come to", sent: "beforeUafter", before: func(server end) { readUrgent(server); server.read(6) }},
}

// story is all that a program can find out about what it has received.
func (e end) story() string {
	e.t.Helper()
	var b strings.Builder
	state := func() {
		fmt.Fprintf(&b, "[unread %v, at the mark %d, waiting %d]", must(awaitUrgent(e.fd, 0)),
			must(unix.IoctlGetInt(e.fd, unix.SIOCATMARK)), must(unix.IoctlGetInt(e.fd, unix.SIOCINQ)))
	}
	state()
	p := make([]byte, 1<<20)
	for first := true; ; first = false {
		n, _, err := unix.Recvfrom(e.fd, p, unix.MSG_DONTWAIT)
		// At the mark that is also the answer when a signal is pending, as Go's own are (tcp_recvmsg_locked, net/ipv4/tcp.c).
		for try := 0; try < 10 && errors.Is(err, unix.EAGAIN); try++ {
			n, _, err = unix.Recvfrom(e.fd, p, unix.MSG_DONTWAIT)
		}
		fmt.Fprintf(&b, "%s %v\n", p[:max(n, 0)], err)
		if n <= 0 {
			return b.String()
		}
		state()
		if first {
			c, err := e.urgent()
			fmt.Fprintf(&b, "%q %v ", c, err)
			state()
		}
	}
}

// Wherever urgent data is, the program finds it there after a move, as if there had been none; and after one that
// did not come to its end.
func TestUrgent(t *testing.T) {
	for _, f := range families {
		for _, c := range urgentCases {
			for _, inline := range []int{0, 1} {
				if inline != 0 && strings.HasPrefix(c.name, "read") {
					continue // there is nothing to be read apart
				}
				t.Run(fmt.Sprint(f.name, "/", c.name, "/", inline), func(t *testing.T) { testUrgent(t, f, c, inline) })
			}
		}
	}
}

func testUrgent(t *testing.T, f netFamily, c urgentCase, inline int) {
	inettest.EnterNetwork(t)
	open := func() (server, client end) {
		server, client = f.connect(t)
		if err := unix.SetsockoptInt(server.fd, unix.SOL_SOCKET, unix.SO_OOBINLINE, inline); err != nil {
			t.Fatal(err)
		}
		if err := unix.SetsockoptInt(server.fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 4<<20); err != nil {
			t.Fatal(err)
		}
		before, after, _ := strings.Cut(c.sent, "U")
		client.write(before)
		if err := unix.Sendto(client.fd, []byte("U"), unix.MSG_OOB, nil); err != nil {
			t.Fatal(err)
		}
		client.write(after)
		if c.end {
			client.shutdown()
			server.awaitState(CloseWait)
		}
		client.acknowledged()
		if c.closed {
			server.shutdown()
			server.awaitState(Closed)
		}
		if c.before != nil {
			c.before(server)
		}
		return server, client
	}
	unmoved, _ := open()
	want := unmoved.story()
	probe, _ := open()
	if _, err := Dump(probe.fd); errors.Is(err, ErrUnsupported) {
		if err := unix.SetsockoptInt(probe.fd, unix.SOL_SOCKET, unix.SO_PEEK_OFF, -1); !errors.Is(err, unix.EOPNOTSUPP) {
			t.Errorf("it is refused by a kernel that can do it (%v)", err)
		}
		if diff := cmp.Diff(want, probe.story()); diff != "" {
			t.Errorf("what it reads when it was refused (-want +got):\n%s", diff)
		}
		return
	}
	for name, move := range map[string]func(end) end{
		"resumed": func(server end) end {
			s := must(Dump(server.fd))
			if err := Resume(server.fd, s.Undo()); err != nil {
				t.Fatal(err)
			}
			return server
		},
		"moved":       end.move,
		"moved twice": func(server end) end { return server.move().move() },
		"moved at once": func(server end) end {
			s, moved := server.take(false)
			if err := Activate(moved.fd, s); err != nil {
				t.Fatal(err)
			}
			return moved
		},
	} {
		server, client := open()
		server = move(server)
		if diff := cmp.Diff(want, server.story()); diff != "" {
			t.Errorf("what it reads when it was %s (-want +got):\n%s", name, diff)
		}
		if c.closed {
			continue
		}
		server.write("answer")
		client.read(len("answer"))
		if !c.end {
			client.write("more")
			server.read(len("more"))
		}
	}
}

// A socket in repair mode takes what its peer sends. At a loopback address nothing keeps that back until it has arrived.
func TestUrgentOvertaken(t *testing.T) {
	inettest.EnterNetwork(t)
	server, client := families[0].connect(t)
	if err := unix.Sendto(client.fd, []byte("U"), unix.MSG_OOB, nil); err != nil {
		t.Fatal(err)
	}
	client.acknowledged()
	s, moved := server.take(false)
	client.write("more")
	client.acknowledged()
	if err := errors.Join(Arrive(moved.fd, s.Rest()), Activate(moved.fd, s.Rest())); err != nil {
		t.Fatal(err)
	}
	readUrgent(moved)
	if got := moved.read(len("more")); got != "more" {
		t.Errorf("it reads %q", got)
	}
}

// acknowledged waits until the other end has all that was sent.
func (e end) acknowledged() {
	e.t.Helper()
	for deadline := time.Now().Add(testenv.Timeout); must(unix.IoctlGetInt(e.fd, unix.SIOCOUTQ)) != 0; {
		if time.Now().After(deadline) {
			e.t.Fatal("not everything has arrived")
		}
	}
}
