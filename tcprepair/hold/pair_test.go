package hold

import (
	"errors"
	"net/netip"
	"os"
	"runtime"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

// A pair is two networks of their own, joined by a cable. The test's goroutine is
// in the server's.
type pair struct {
	t              *testing.T
	client         func(func() error) error // runs in the client's network
	domain         int
	serverAddr     netip.Addr
	prefix         string
	server, opened end // a listener, and an accepted connection
	peer           end // its other end
	device         string
}

type end struct {
	t  *testing.T
	fd int
}

func inClient() (run func(func() error) error, namespace int, err error) {
	requests, answers := make(chan func() error), make(chan error)
	go func() {
		runtime.LockOSThread()
		for f := range requests {
			answers <- f()
		}
	}()
	run = func(f func() error) error {
		requests <- f
		return <-answers
	}
	err = run(func() (err error) {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return err
		}
		namespace, err = unix.Open("/proc/thread-self/ns/net", unix.O_RDONLY|unix.O_CLOEXEC, 0)
		return err
	})
	return run, namespace, err
}

func newPair(t *testing.T, ipv6 bool) *pair {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	t.Parallel()
	run, namespace, err := inClient()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(namespace) })
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Fatal(err)
	}
	p := &pair{t: t, client: run, domain: unix.AF_INET, serverAddr: netip.MustParseAddr("10.9.0.1")}
	clientAddr := "10.9.0.2/24"
	if ipv6 {
		p.domain, p.serverAddr, clientAddr = unix.AF_INET6, netip.MustParseAddr("fd09::1"), "fd09::2/64"
	}
	err = netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "wire"}, PeerName: "wire", PeerNamespace: netlink.NsFd(namespace)})
	bits := 24
	if ipv6 {
		bits = 64
	}
	up := func(address string) error {
		addr, err := netlink.ParseAddr(address)
		if err != nil {
			return err
		}
		addr.Flags = unix.IFA_F_NODAD
		wire, err1 := netlink.LinkByName("wire")
		lo, err2 := netlink.LinkByName("lo")
		if err := errors.Join(err1, err2); err != nil {
			return err
		}
		return errors.Join(netlink.LinkSetUp(lo), netlink.LinkSetUp(wire), netlink.AddrAdd(wire, addr))
	}
	p.prefix = netip.PrefixFrom(p.serverAddr, bits).String()
	// The server has a first address, too, as hosts do.
	if err := errors.Join(err, up(netip.PrefixFrom(p.serverAddr.Next().Next().Next(), bits).String()), up(p.prefix)); err != nil {
		t.Fatal(err)
	}
	if err := run(func() error { return up(clientAddr) }); err != nil {
		t.Fatal(err)
	}
	p.server = p.socket()
	if err := errors.Join(unix.Bind(p.server.fd, p.address(0)), unix.Listen(p.server.fd, 10)); err != nil {
		t.Fatal(err)
	}
	p.peer = p.dial(0)
	fd, _, err := inettest.Accept(p.server.fd)
	if err != nil {
		t.Fatal(err)
	}
	p.opened = end{t, fd}
	return p
}

func (p *pair) address(port int) unix.Sockaddr {
	if p.domain == unix.AF_INET6 {
		return &unix.SockaddrInet6{Addr: p.serverAddr.As16(), Port: port}
	}
	return &unix.SockaddrInet4{Addr: p.serverAddr.As4(), Port: port}
}

func (p *pair) socket() end {
	p.t.Helper()
	fd, err := unix.Socket(p.domain, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	limit := unix.NsecToTimeval(int64(testenv.Timeout))
	if err == nil {
		err = errors.Join(
			unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &limit),
			unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &limit))
	}
	if err != nil {
		p.t.Fatal(err)
	}
	return end{p.t, fd}
}

// dial connects from the client's network to the listener.
func (p *pair) dial(flags int) end {
	p.t.Helper()
	var e end
	err := p.client(func() error {
		e = p.socket()
		if err := unix.SetNonblock(e.fd, flags == unix.SOCK_NONBLOCK); err != nil {
			return err
		}
		return inettest.Connect(e.fd, p.address(p.port()))
	})
	if err != nil && !errors.Is(err, unix.EINPROGRESS) {
		p.t.Fatal(err)
	}
	return e
}

func (p *pair) port() int { return int(p.server.local().Port()) }

func addrPort(sa unix.Sockaddr) netip.AddrPort {
	switch sa := sa.(type) {
	case *unix.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(sa.Addr), uint16(sa.Port))
	case *unix.SockaddrInet6:
		return netip.AddrPortFrom(netip.AddrFrom16(sa.Addr), uint16(sa.Port))
	}
	return netip.AddrPort{}
}

func (e end) local() netip.AddrPort {
	e.t.Helper()
	sa, err := unix.Getsockname(e.fd)
	if err != nil {
		e.t.Fatal(err)
	}
	return addrPort(sa)
}

func (e end) write(text string) {
	e.t.Helper()
	for text != "" {
		n, err := inettest.Write(e.fd, []byte(text))
		if err != nil {
			e.t.Fatal(err)
		}
		text = text[n:]
	}
}

func (e end) expect(text string) {
	e.t.Helper()
	var got []byte
	for len(got) < len(text) {
		buf := make([]byte, len(text)-len(got))
		n, err := inettest.Read(e.fd, buf)
		if err != nil || n == 0 {
			e.t.Fatalf("reading, after %d of %d bytes: %d, %v", len(got), len(text), n, err)
		}
		got = append(got, buf[:n]...)
	}
	if string(got) != text {
		e.t.Errorf("read something else than was written")
	}
}

func (e end) readable() int {
	e.t.Helper()
	n, err := unix.IoctlGetInt(e.fd, unix.SIOCINQ)
	if err != nil {
		e.t.Fatal(err)
	}
	return n
}

func (e end) retransmissions() uint32 {
	e.t.Helper()
	info, err := unix.GetsockoptTCPInfo(e.fd, unix.SOL_TCP, unix.TCP_INFO)
	if err != nil {
		e.t.Fatal(err)
	}
	return info.Total_retrans
}

func (p *pair) hold() *Hold {
	p.t.Helper()
	h, err := start(Config{
		Name: "test", Devices: []string{"wire", "lo"},
		Flows: []Flow{{Local: p.opened.local(), Remote: p.peer.local()}, {Local: p.server.local()}},
	})
	if err != nil {
		p.t.Fatal(err)
	}
	return h
}

func (h *Hold) awaitHeld(t *testing.T, packets int) {
	t.Helper()
	for deadline := time.Now().Add(testenv.Timeout); ; {
		held, lost := h.Held()
		if lost > 0 {
			t.Fatalf("%d packets lost", lost)
		}
		if held >= packets {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%d packets held instead of %d", held, packets)
		}
		runtime.Gosched()
	}
}

func eachFamily(t *testing.T, f func(*testing.T, *pair)) {
	for name, ipv6 := range map[string]bool{"IPv4": false, "IPv6": true} {
		t.Run(name, func(t *testing.T) { f(t, newPair(t, ipv6)) })
	}
}

// eachSocket does that with sockets that are bound to their device, too: they take nothing from others.
func eachSocket(t *testing.T, f func(*testing.T, *pair)) {
	eachFamily(t, f)
	t.Run("bound", func(t *testing.T) {
		eachFamily(t, func(t *testing.T, p *pair) {
			p.device = "wire"
			p.bind(p.server)
			p.bind(p.opened)
			f(t, p)
		})
	})
}

// bind binds a socket of the server's to the device, if all are.
func (p *pair) bind(e end) {
	p.t.Helper()
	if err := unix.BindToDevice(e.fd, p.device); err != nil {
		p.t.Fatal(err)
	}
}
