package hold

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

// patience is less than any retransmission time-out. On a busy machine a hold can
// last longer, and a peer sends again.
const patience = 150 * time.Millisecond

// What a peer sends while it is held arrives afterwards, in order, and the peer
// sends nothing twice. A new connection is made without a second SYN.
func TestDelivered(t *testing.T) {
	eachSocket(t, func(t *testing.T, p *pair) {
		p.peer.write("before")
		p.opened.expect("before")
		begun := time.Now()
		h := p.hold()
		sent := ""
		for i := range 20 {
			part := strings.Repeat(string(rune('a'+i)), 100)
			p.peer.write(part)
			sent += part
		}
		fresh := p.dial(unix.SOCK_NONBLOCK)
		h.awaitHeld(t, 2)
		if n := p.opened.readable(); n != 0 {
			t.Errorf("%d bytes came through", n)
		}
		if err := release(t, h); err != nil {
			t.Fatal(err)
		}
		quick := time.Since(begun) < patience
		p.opened.expect(sent)
		fd, from, err := inettest.Accept(p.server.fd)
		if err != nil {
			t.Fatal(err)
		}
		if addrPort(from) != fresh.local() {
			t.Errorf("a connection from %v instead of %v", addrPort(from), fresh.local())
		}
		if err := unix.SetNonblock(fresh.fd, false); err != nil {
			t.Fatal(err)
		}
		end{t, fd}.write("welcome")
		fresh.expect("welcome")
		for _, e := range []end{p.peer, fresh} {
			if n := e.retransmissions(); n > 0 && quick {
				t.Errorf("a peer has sent %d segments again", n)
			}
		}
		p.peer.write("after")
		p.opened.expect("after")
		clean(t)
	})
}

// Connections can be chosen when they are to be held, and others the next time.
func TestFlows(t *testing.T) {
	t.Run("unlimited", func(t *testing.T) { testFlows(t, 0) })
	t.Run("limited", func(t *testing.T) { testFlows(t, 2) })
}

func testFlows(t *testing.T, limit int) {
	eachFamily(t, func(t *testing.T, p *pair) {
		other := p.dial(0)
		fd, _, err := inettest.Accept(p.server.fd)
		if err != nil {
			t.Fatal(err)
		}
		opened := end{t, fd}
		defer unix.Close(opened.fd)
		h, err := Prepare(Config{Name: "test", Devices: []string{"wire", "lo"}, Peers: true, MaxFlows: limit})
		if err != nil {
			t.Fatal(err)
		}
		if err := h.LetOut(); err != nil { // of what was never begun
			t.Fatal(err)
		}
		if err := h.BeginFlows([]Flow{{Local: p.server.local()}}); !errors.Is(err, ErrInvalid) {
			t.Errorf("without peers: %v", err)
		}
		for range 2 {
			for _, chosen := range []struct{ held, not [2]end }{{[2]end{p.opened, p.peer}, [2]end{opened, other}}, {[2]end{opened, other}, [2]end{p.opened, p.peer}}} {
				if err := h.BeginFlows([]Flow{{Local: chosen.held[0].local(), Remote: chosen.held[1].local()}}); err != nil {
					t.Fatal(err)
				}
				chosen.held[1].write("held")
				chosen.not[1].write("not held")
				h.awaitHeld(t, 1)
				chosen.not[0].expect("not held")
				if n := chosen.held[0].readable(); n != 0 {
					t.Errorf("%d bytes came through", n)
				}
				if err := h.Deliver(t.Context()); err != nil {
					t.Fatal(err)
				}
				chosen.held[0].expect("held")
			}
		}
		// One flow takes the place of another in a running hold.
		first, second := Flow{Local: p.opened.local(), Remote: p.peer.local()}, Flow{Local: opened.local(), Remote: other.local()}
		if err := errors.Join(h.BeginFlows([]Flow{first}), h.ReplaceFlows([]Flow{first, second}), h.ReplaceFlows([]Flow{second}), h.ReplaceFlows([]Flow{second})); err != nil {
			t.Fatal(err)
		}
		if limit > 0 { // a refusal changes nothing
			if err := h.ReplaceFlows([]Flow{first, second, {Local: first.Remote, Remote: first.Local}}); !errors.Is(err, ErrInvalid) {
				t.Errorf("with too many flows: %v", err)
			}
		}
		other.write("held")
		p.peer.write("not held")
		h.awaitHeld(t, 1)
		p.opened.expect("not held")
		p.opened.write("let out")
		p.peer.expect("let out")
		if n := opened.readable(); n != 0 {
			t.Errorf("%d bytes came through", n)
		}
		if err := h.Deliver(t.Context()); err != nil {
			t.Fatal(err)
		}
		opened.expect("held")
		// Whoever connects to a port can be held before.
		if err := h.BeginHandshakes(p.server.local()); err != nil {
			t.Fatal(err)
		}
		fresh := p.dial(unix.SOCK_NONBLOCK)
		h.awaitHeld(t, 1)
		if err := h.BeginFlows([]Flow{{Local: p.opened.local(), Remote: p.peer.local()}}); err != nil {
			t.Fatal(err)
		}
		other.write("not held")
		opened.expect("not held")
		if err := h.Deliver(t.Context()); err != nil {
			t.Fatal(err)
		}
		fd, from, err := inettest.Accept(p.server.fd)
		if err != nil || addrPort(from) != fresh.local() {
			t.Fatalf("a connection from %v instead of %v: %v", addrPort(from), fresh.local(), err)
		}
		unix.Close(fd)
		if err := h.Close(); err != nil {
			t.Fatal(err)
		}
		clean(t)
	})
}

// While only handshakes are held, connections go on, and those that have begun come
// to be; new ones are made afterwards.
func TestHandshakes(t *testing.T) {
	eachFamily(t, func(t *testing.T, p *pair) {
		h, err := Prepare(p.all())
		if err != nil {
			t.Fatal(err)
		}
		p.peer.write("prepared")
		p.opened.expect("prepared")
		if err := h.BeginHandshakes(); err != nil {
			t.Fatal(err)
		}
		fresh := p.dial(unix.SOCK_NONBLOCK)
		h.awaitHeld(t, 1)
		p.peer.write("goes on")
		p.opened.expect("goes on")
		p.opened.write("both ways")
		p.peer.expect("both ways")
		if err := h.Begin(); err != nil {
			t.Fatal(err)
		}
		p.peer.write("held")
		h.awaitHeld(t, 2)
		if n := p.opened.readable(); n != 0 {
			t.Errorf("%d bytes came through", n)
		}
		if err := release(t, h); err != nil {
			t.Fatal(err)
		}
		p.opened.expect("held")
		fd, from, err := inettest.Accept(p.server.fd)
		if err != nil || addrPort(from) != fresh.local() {
			t.Fatalf("a connection from %v instead of %v: %v", addrPort(from), fresh.local(), err)
		}
		unix.Close(fd)
		clean(t)
	})
}

// When another host has the address, what was held and what still comes goes there,
// and nothing that this host says in its name gets out until that is over.
func TestForwarded(t *testing.T) {
	eachFamily(t, func(t *testing.T, p *pair) {
		heir := p.watch()
		if err := unix.SetsockoptInt(p.peer.fd, unix.SOL_TCP, unix.TCP_NODELAY, 1); err != nil { // nobody answers
			t.Fatal(err)
		}
		h := p.holdAll()
		p.peer.write(strings.Repeat("much ", 2000) + "held") // is more than goes out at once
		h.awaitHeld(t, 1)
		p.leave()
		p.bequeath()
		heard := make(chan error, 1)
		go func() { // in the client's network, that is
			err := heir.await("held")
			if err == nil {
				_, err = inettest.Write(p.peer.fd, []byte("late"))
			}
			if err == nil {
				err = heir.await("late")
			}
			heard <- err
		}()
		if err := errors.Join(h.Forward(t.Context(), 300*time.Millisecond), h.Close()); err != nil {
			t.Error(err)
		}
		if err := <-heard; err != nil {
			t.Error(err)
		}
		clean(t)
	})
}

// What is reinjected never gets to this host's own stack, if no rule takes it: neither a
// socket nor a reset tells of it. It is lost, and TCP recovers from that.
func TestReinjectedForNobody(t *testing.T) {
	eachFamily(t, func(t *testing.T, p *pair) {
		h, err := start(Config{Name: "test", Devices: []string{"wire"}, Flows: []Flow{{Local: p.opened.local(), Remote: p.peer.local()}}})
		if err != nil {
			t.Fatal(err)
		}
		sent := strings.Repeat("much ", 5000)
		p.peer.write(sent)
		h.awaitHeld(t, 1)
		redirected := false
		err = h.Reinject(t.Context(), 1500, func() error {
			redirected = true
			if n, _ := h.Held(); n > 0 {
				t.Errorf("%d packets were left", n)
			}
			return nil
		})
		if err != nil || !redirected {
			t.Errorf("reinjecting: %v, redirected: %v", err, redirected)
		}
		if n := p.opened.readable(); n > 0 {
			t.Errorf("%d bytes came through", n)
		}
		if err := h.Close(); err != nil {
			t.Fatal(err)
		}
		p.opened.expect(sent)
		clean(t)
	})
}

// Who has wanted to connect meanwhile is refused when nobody listens any more, by its first SYN.
func TestRefused(t *testing.T) {
	eachFamily(t, func(t *testing.T, p *pair) {
		h, err := Prepare(Config{Name: "test", Devices: []string{"wire"}, Peers: true})
		if err != nil {
			t.Fatal(err)
		}
		if err := h.BeginHandshakes(p.server.local()); err != nil {
			t.Fatal(err)
		}
		fresh := p.dial(unix.SOCK_NONBLOCK)
		h.awaitHeld(t, 1)
		if err := h.BeginFlows([]Flow{{Local: p.opened.local(), Remote: p.peer.local()}}); err != nil {
			t.Fatal(err)
		}
		p.peer.write("lost")
		h.awaitHeld(t, 2)
		if err := h.Reinject(t.Context(), 1500, func() error { return nil }); err != nil {
			t.Error(err)
		}
		if err := errors.Join(unix.Close(p.server.fd), h.Deliver(t.Context())); err != nil {
			t.Fatal(err)
		}
		for refused := unix.Errno(0); refused != unix.ECONNREFUSED; {
			n, err := unix.GetsockoptInt(fresh.fd, unix.SOL_SOCKET, unix.SO_ERROR)
			if err != nil || n != 0 && unix.Errno(n) != unix.ECONNREFUSED {
				t.Fatal(err, unix.Errno(n))
			}
			refused = unix.Errno(n)
			info, err := unix.GetsockoptTCPInfo(fresh.fd, unix.SOL_TCP, unix.TCP_INFO)
			if err != nil || info.Total_retrans > 0 {
				t.Fatalf("it had to send another one: %+v, %v", info, err)
			}
		}
		if err := h.Close(); err != nil {
			t.Fatal(err)
		}
		clean(t)
	})
}

// Only the packets of certain connections can be reinjected.
func TestReinjectInvalid(t *testing.T) {
	h := Hold{config: Config{Name: "test", Flows: []Flow{{Local: netip.MustParseAddrPort("10.0.0.1:80")}}}}
	if err := h.Reinject(t.Context(), 1500, func() error { return nil }); !errors.Is(err, ErrInvalid) {
		t.Error(err)
	}
}

// A heir is the host that has the address next: it sees what comes for it.
type heir struct{ fd int }

// watch opens a packet socket in the client's network, which stands for the heir's.
func (p *pair) watch() heir {
	p.t.Helper()
	var h heir
	err := p.client(func() (err error) {
		all := uint16(unix.ETH_P_ALL)
		h.fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, int(all<<8|all>>8))
		if err == nil {
			err = unix.SetsockoptInt(h.fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 8<<20) // it sees what goes out, too
		}
		return err
	})
	if err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(func() { unix.Close(h.fd) })
	return h
}

// await waits for a segment with this text from another host, with a right checksum.
func (h heir) await(text string) error {
	limit := unix.NsecToTimeval(int64(testenv.Timeout))
	if err := unix.SetsockoptTimeval(h.fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &limit); err != nil {
		return err
	}
	for {
		buf := make([]byte, 1<<16)
		var n int
		var from unix.Sockaddr
		err := inettest.Again(func() (err error) {
			n, from, err = unix.Recvfrom(h.fd, buf, 0)
			return err
		})
		if err != nil {
			return fmt.Errorf("waiting for %q: %w", text, err)
		}
		p, ok := parse(buf[:n])
		if link, is := from.(*unix.SockaddrLinklayer); !ok || !is || link.Pkttype != unix.PACKET_HOST ||
			p.protocol != protocolTCP || !bytes.HasSuffix(p.bytes, []byte(text)) {
			continue
		}
		if !p.whole() || p.sum() != 0 {
			return fmt.Errorf("the checksum of %q is wrong", text)
		}
		return nil
	}
}

// bequeath has the server's host believe that the address is at the other end.
func (p *pair) bequeath() {
	p.t.Helper()
	var mac net.HardwareAddr
	err := p.client(func() error {
		wire, err := netlink.LinkByName("wire")
		if err == nil {
			mac = wire.Attrs().HardwareAddr
		}
		return err
	})
	if err == nil {
		var wire netlink.Link
		if wire, err = netlink.LinkByName("wire"); err == nil {
			err = netlink.NeighSet(&netlink.Neigh{LinkIndex: wire.Attrs().Index, IP: p.serverAddr.AsSlice(), HardwareAddr: mac, State: netlink.NUD_PERMANENT})
		}
	}
	if err != nil {
		p.t.Fatal(err)
	}
}

// Nothing that the host sends for a connection gets out while it is held.
func TestSilent(t *testing.T) {
	eachFamily(t, func(t *testing.T, p *pair) {
		h := p.hold()
		p.opened.write("too early")
		if n := p.peer.readable(); n != 0 {
			t.Errorf("%d bytes got out", n)
		}
		if err := release(t, h); err != nil {
			t.Fatal(err)
		}
		p.peer.expect("too early") // by TCP's own means
		clean(t)
	})
}

// After the sudden death of who holds, packets go nowhere, and no reset comes
// back, until the rest is removed.
func TestOutlives(t *testing.T) {
	eachFamily(t, func(t *testing.T, p *pair) {
		h := p.hold()
		h.capture.Close() // and with it the namespace, and the devices
		h.reading.Wait()
		p.peer.write("lost at first")
		// Gone without a word.
		if err := unix.SetsockoptInt(p.opened.fd, unix.SOL_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_ON); err != nil {
			t.Fatal(err)
		}
		unix.Close(p.opened.fd)
		if n := p.peer.readable(); n != 0 {
			t.Errorf("%d bytes came back", n)
		}
		if code, _ := unix.GetsockoptInt(p.peer.fd, unix.SOL_SOCKET, unix.SO_ERROR); code != 0 {
			t.Errorf("the peer was told %v", unix.Errno(code))
		}
		if names, err := Names(); err != nil || !slices.Equal(names, []string{"test"}) {
			t.Errorf("holds %q: %v", names, err)
		}
		if err := Remove("test"); err != nil {
			t.Fatal(err)
		}
		clean(t)
		if _, err := inettest.Read(p.peer.fd, make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
			t.Errorf("the peer of a socket that is gone reads %v", err)
		}
	})
}

// clean looks for what a hold may have left.
func clean(t *testing.T) {
	t.Helper()
	links, err := netlink.LinkList()
	if err != nil {
		t.Fatal(err)
	}
	for _, l := range links {
		if strings.HasPrefix(l.Attrs().Name, "pgh") {
			t.Errorf("the device %s is left", l.Attrs().Name)
		}
	}
	tables, err := listTables()
	if err != nil {
		t.Fatal(err)
	}
	if len(tables) > 0 {
		t.Errorf("firewall tables are left: %v", tables)
	}
}

func TestInvalid(t *testing.T) {
	local, other := netip.MustParseAddrPort("10.0.0.1:80"), netip.MustParseAddrPort("[fd00::1]:80")
	for _, c := range []Config{
		{Name: "", Devices: []string{"lo"}},
		{Name: "much too long for it", Devices: []string{"lo"}},
		{Name: "none"},
		{Name: "mixed", Devices: []string{"lo"}, Flows: []Flow{{Local: local, Remote: other}}},
		{Name: "nowhere", Devices: []string{"lo"}, Flows: []Flow{{Remote: other}}},
	} {
		if _, err := start(c); !errors.Is(err, ErrInvalid) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func listTables() ([]string, error) {
	conn, err := nftables.New()
	if err != nil {
		return nil, err
	}
	tables, err := conn.ListTables()
	var names []string
	for _, t := range tables {
		names = append(names, t.Name)
	}
	return names, err
}

// start holds from now on.
func start(c Config) (*Hold, error) {
	h, err := Prepare(c)
	if err != nil {
		return nil, err
	}
	if err := h.Begin(); err != nil {
		return nil, errors.Join(err, h.Close())
	}
	return h, nil
}

// release delivers what is held, and takes the hold away.
func release(t *testing.T, h *Hold) error {
	return errors.Join(h.Deliver(t.Context()), h.Close())
}
