package acceptqueue

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// Connections with data, much data, an end and nothing arrive in order, and both
// sides go on.
func TestMoved(t *testing.T) {
	for _, k := range kinds {
		t.Run(k.name, func(t *testing.T) {
			p := newPair(t, k)
			l := p.listen(16)
			var clients []end
			var sent [][]byte
			for i := range 5 {
				c := p.dial()
				data := []byte(fmt.Sprintf("request %d", i))
				switch i {
				case 1:
					data = c.stuff('b')
				case 2:
					data = nil
				default:
					c.write(data)
				}
				if i == 3 {
					if err := unix.Shutdown(c.fd, unix.SHUT_WR); err != nil {
						t.Fatal(err)
					}
				}
				clients, sent = append(clients, c), append(sent, data)
			}
			p.arrived()
			h := p.hold()
			waiting := p.drainAll(l, len(clients))
			for i := range clients {
				if i != 1 && i != 3 { // it has no room, and nothing more to say
					clients[i].write([]byte(", held"))
					sent[i] = append(sent[i], ", held"...)
				}
			}
			l = p.listen(16)
			f := p.filler()
			for i, s := range waiting {
				begun := time.Now()
				if err := f.Put(l.fd, s); err != nil {
					t.Fatal(err)
				}
				t.Logf("%v: %d bytes, %v", s.State, len(s.Receive.Data), time.Since(begun))
				if i == 1 && len(s.Receive.Data) < 50<<10 {
					t.Errorf("only %d bytes waited", len(s.Receive.Data))
				}
			}
			p.release(h)
			var servers []end
			for i, c := range clients {
				s, from := l.accept()
				if from != c.local() {
					t.Fatalf("connection %d is from %v instead of %v", i, from, c.local())
				}
				s.expect(fmt.Sprint("connection ", i), sent[i])
				servers = append(servers, s)
			}
			for i, c := range clients {
				s := servers[i]
				s.write([]byte("answer"))
				c.expect("answer", []byte("answer"))
				if i == 3 {
					s.expectEnd("the client's end")
				} else {
					c.write([]byte("more"))
					s.expect("more", []byte("more"))
				}
				big := bytes.Repeat([]byte("0123456789abcdef"), 1<<18)
				go s.write(big)
				c.expect("much to the client", big)
				if i == 3 {
					continue
				}
				go c.write(big)
				s.expect("much to the server", big)
			}
			p.noResets()
			for i, c := range clients {
				s, _, err := tcprepair.Look(servers[i].fd)
				if err != nil {
					t.Fatal(err)
				}
				s.Negotiated.MSS = waiting[i].Negotiated.MSS // is the present one
				if s.Negotiated != waiting[i].Negotiated {
					t.Errorf("negotiated %+v instead of %+v", s.Negotiated, waiting[i].Negotiated)
				}
				if err := unix.Shutdown(servers[i].fd, unix.SHUT_WR); err != nil {
					t.Fatal(err)
				}
				c.expectEnd("the server's end")
			}
		})
	}
}

// Sequence numbers wrap around in the queue and after it.
func TestWrapAround(t *testing.T) {
	for _, k := range kinds {
		t.Run(k.name, func(t *testing.T) {
			p := newPair(t, k)
			l := p.listen(4)
			c := p.dial()
			sent := bytes.Repeat([]byte("0123456789"), 5000)
			c.write(sent)
			p.arrived()
			h := p.hold()
			s := p.drainAll(l, 1)[0]
			client, err := tcprepair.Dump(c.fd)
			if err != nil {
				t.Fatal(err)
			}
			if err := tcprepair.Discard(c.fd); err != nil {
				t.Fatal(err)
			}
			const early = 40000
			shift := -s.Receive.Seq - early
			for _, seq := range []*uint32{&s.Receive.Seq, &s.Window.SendWL1, &s.Window.ReceiveWindowT, &client.Send.Seq} {
				*seq += shift
			}
			shift = -s.Send.Seq - 10
			for _, seq := range []*uint32{&s.Send.Seq, &client.Receive.Seq, &client.Window.SendWL1, &client.Window.ReceiveWindowT} {
				*seq += shift
			}
			err = p.client(func() (err error) {
				if c.fd, err = tcprepair.Restore(client, false); err != nil {
					return err
				}
				limit(t, c.fd)
				return errors.Join(tcprepair.Activate(c.fd, client), unix.SetNonblock(c.fd, false))
			})
			if err != nil {
				t.Fatal(err)
			}
			l = p.listen(4)
			if err := p.filler().Put(l.fd, s); err != nil {
				t.Fatal(err)
			}
			p.release(h)
			a, _ := l.accept()
			a.expect("what waited", sent)
			go a.write(sent)
			c.expect("the answer", sent)
			go c.write(sent)
			a.expect("more", sent)
			p.noResets()
		})
	}
}

// Connections at an address that another host has are put where their packets come, and go on.
func TestGuest(t *testing.T) {
	for _, k := range kinds {
		t.Run(k.name, func(t *testing.T) { testGuest(t, k) })
		t.Run(k.name+"/bound", func(t *testing.T) { testGuest(t, k, func(fd int) error { return unix.BindToDevice(fd, "wire") }) })
	}
}

func testGuest(t *testing.T, k kind, prepare ...func(int) error) {
	k.local = map[int]string{unix.AF_INET: "0.0.0.0", unix.AF_INET6: "::"}[k.domain]
	p := newPair(t, k)
	l := p.listen(16, prepare...)
	c := p.dial()
	sent := c.stuff('a')
	p.arrived()
	h := p.hold()
	s := p.drainAll(l, 1)[0]
	p.giveUpAddresses()
	flow := forward.Flow{Local: s.Local, Remote: s.Remote}
	if err := forward.Admit("test", []forward.Flow{flow}); err != nil {
		t.Fatal(err)
	}
	l = p.listen(16, prepare...)
	f := p.filler()
	if err := f.Put(l.fd, s); !errors.Is(err, ErrRefused) {
		t.Errorf("as none: %v", err)
	}
	if err := f.PutGuest(l.fd, s); err != nil {
		t.Fatal(err)
	}
	p.release(h)
	a, _ := l.accept()
	a.expect("what waited", sent)
	a.write([]byte("answer"))
	c.expect("the answer", []byte("answer"))
	c.write([]byte("more"))
	a.expect("more", []byte("more"))
	p.noResets()
}

// Connections that were not held are reset, and the others in the queue are not.
func TestNotHeld(t *testing.T) {
	for _, k := range kinds {
		t.Run(k.name, func(t *testing.T) {
			p := newPair(t, k)
			l := p.listen(4)
			clients := []end{p.dial(), p.dial(), p.dial()}
			clients[1].write([]byte("nobody reads this"))
			p.arrived()
			waiting, lost := Drain(l.fd, func(_, remote netip.AddrPort) bool { return remote != clients[1].local() })
			var ports []uint16
			for _, s := range waiting {
				ports = append(ports, s.Remote.Port())
			}
			if !slices.Equal(ports, []uint16{clients[0].local().Port(), clients[2].local().Port()}) || len(lost) != 0 {
				t.Errorf("peers with the ports %v wait, lost: %v", ports, lost)
			}
			if _, err := unix.Read(clients[1].fd, make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
				t.Errorf("the peer reads: %v", err)
			}
		})
	}
}

// Urgent data that came before anybody has accepted is there, in its place, for who does.
func TestUrgent(t *testing.T) {
	for _, k := range kinds {
		t.Run(k.name, func(t *testing.T) {
			p := newPair(t, k)
			l := p.listen(4)
			c := p.dial()
			c.write([]byte("before"))
			if err := unix.Sendto(c.fd, []byte("U"), unix.MSG_OOB, nil); err != nil {
				t.Fatal(err)
			}
			c.write([]byte("after"))
			p.arrived()
			h := p.hold()
			s := p.drainAll(l, 1)[0]
			l = p.listen(4)
			if err := p.filler().Put(l.fd, s); err != nil {
				t.Fatal(err)
			}
			p.release(h)
			a, _ := l.accept()
			all := make([]byte, 100)
			if n, err := unix.Read(a.fd, all); err != nil || string(all[:n]) != "before" {
				t.Errorf("before the urgent byte: %q, %v", all[:max(n, 0)], err)
			}
			if n, _, err := unix.Recvfrom(a.fd, all, unix.MSG_OOB); err != nil || string(all[:n]) != "U" {
				t.Errorf("the urgent byte: %q, %v", all[:max(n, 0)], err)
			}
			a.expect("what follows", []byte("after"))
			p.noResets()
		})
	}
}

// A connection replaces the TIME-WAIT socket that an earlier one between the same ends has left on this host.
func TestAfterTimeWait(t *testing.T) {
	for _, k := range kinds {
		t.Run(k.name, func(t *testing.T) {
			p := newPair(t, k)
			l := p.listen(4)
			c := p.dial()
			c.write([]byte("hello"))
			p.arrived()
			h := p.hold()
			s := p.drainAll(l, 1)[0]
			l = p.listen(4)
			if err := s.PinSequence(""); err != nil { // which creates one
				t.Fatal(err)
			}
			if err := p.filler().Put(l.fd, s); err != nil {
				t.Fatal(err)
			}
			p.release(h)
			a, _ := l.accept()
			p.talk(c, a)
		})
	}
}
