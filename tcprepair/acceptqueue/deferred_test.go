package acceptqueue

import (
	"fmt"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair"
)

// deferring makes a listener that wants to hear of a connection when there is something to read.
func deferring(fd int) error { return unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_DEFER_ACCEPT, 30) }

// Clients that a listener has not heard of, as they have said nothing yet, are accepted from another one, and
// both sides go on.
func TestDeferred(t *testing.T) {
	d, err := NewDeferred()
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	}()
	t.Run("", func(t *testing.T) { // all of them, before it is closed
		for _, k := range kinds {
			t.Run(k.name, func(t *testing.T) { testDeferred(t, d, k, deferring) })
			t.Run(k.name+"/bound", func(t *testing.T) {
				testDeferred(t, d, k, deferring, func(fd int) error { return unix.BindToDevice(fd, "wire") })
			})
		}
	})
}

func testDeferred(t *testing.T, d *Deferred, k kind, prepare ...func(int) error) {
	p := newPair(t, k)
	l := p.listen(16, prepare...)
	clients := []end{p.dial(), p.dial(), p.dial()}
	clients[1].write([]byte("hello"))
	p.arrived()
	h := p.hold()
	others := func(local, remote netip.AddrPort) bool { return remote == clients[1].local() }
	if waiting, lost := d.Drain(others); len(waiting) != 0 || len(lost) != 0 {
		t.Errorf("of who has said something, and is in the queue: %v, lost: %v", waiting, lost)
	}
	queued := p.drainAll(l, 1)[0]
	waiting, lost := d.Drain(func(local, remote netip.AddrPort) bool { return int(local.Port()) == p.port })
	if len(waiting) != 2 || len(lost) != 0 {
		t.Fatalf("%d are kept back, lost: %v", len(waiting), lost)
	}
	clients[0].write([]byte("held"))
	l = p.listen(16, prepare...)
	f := p.filler()
	for _, s := range waiting {
		is := s.Negotiated
		is.MSS = queued.Negotiated.MSS // is the present one
		if is != queued.Negotiated || s.IPv6 != queued.IPv6 {
			t.Errorf("%+v is kept back, %+v was in the queue", s, queued)
		}
		if err := f.Put(l.fd, s); err != nil {
			t.Fatal(err)
		}
	}
	p.release(h)
	servers := make(map[netip.AddrPort]end)
	for range waiting {
		s, from := l.accept()
		servers[from] = s
	}
	for i, said := range map[int]string{0: "held", 2: ""} {
		c, s := clients[i], servers[clients[i].local()]
		if s == (end{}) {
			t.Fatalf("client %d was not accepted", i)
		}
		s.expect("what was held", []byte(said))
		welcome := []byte(fmt.Sprintf("%09000d", i)) // several segments, before the peer has said anything
		go s.write(welcome)
		c.expect("the welcome", welcome)
		all := c.stuff('c')
		s.expect("much", all)
		if now, err := tcprepair.Dump(s.fd); err != nil || now.Negotiated != queued.Negotiated {
			t.Errorf("negotiated %+v instead of %+v: %v", now.Negotiated, queued.Negotiated, err)
		}
	}
	p.noResets()
}
