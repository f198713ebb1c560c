package udp

import (
	"bytes"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// reader is one for all tests, as it takes a moment to load. The network is that of the first.
var reader = sync.OnceValue(func() *UnfinishedReader { return must(NewUnfinishedReader()) })

// TestUnfinished: what a program has begun to send is finished on the new socket, and the peer
// gets all of it as one datagram. So it does if the program goes on with the old one.
func TestUnfinished(t *testing.T) {
	pieces := []int{100, 0, 2000, 3}
	fragments := []int{40000, 1, 2000, 4000, 1477, 7, 1479, 16000}
	for name, c := range map[string]struct {
		at, to, how string
		mtu         int
		sizes       []int
	}{
		"IPv4":                     {"10.9.0.1:7000", "10.9.0.2:7001", "", 65536, pieces},
		"IPv4 without data":        {"10.9.0.1:7000", "10.9.0.2:7001", "", 65536, []int{0}},
		"IPv4 without address":     {"", "10.9.0.2:7001", "", 65536, pieces},
		"IPv4 connected":           {"10.9.0.1:7000", "10.9.0.2:7001", "connected", 65536, pieces},
		"IPv4 corked":              {"10.9.0.1:7000", "10.9.0.2:7001", "corked", 65536, pieces},
		"IPv4 corked and shut":     {"10.9.0.1:7000", "10.9.0.2:7001", "corked shut", 65536, pieces},
		"IPv4 in fragments":        {"10.9.0.1:7000", "10.9.0.2:7001", "", 1500, fragments},
		"IPv4 in small writes":     {"10.9.0.1:7000", "10.9.0.2:7001", "", 1500, slices.Repeat([]int{333}, 190)},
		"IPv4 with a small buffer": {"10.9.0.1:7000", "10.9.0.2:7001", "small", 1500, slices.Repeat([]int{100}, 60)},
		"IPv4 in IPv6":             {"[::]:7000", "10.9.0.2:7001", "", 65536, pieces},
		"IPv4 in IPv6 connected":   {"[::ffff:10.9.0.1]:7000", "10.9.0.2:7001", "connected corked", 1500, fragments},
		"IPv6":                     {"[fd09::1]:7000", "[fd09::2]:7001", "", 65536, pieces},
		"IPv6 without data":        {"[fd09::1]:7000", "[fd09::2]:7001", "", 65536, []int{0}},
		"IPv6 everybody":           {"[::]:7000", "[fd09::2]:7001", "", 65536, pieces},
		"IPv6 connected":           {"[fd09::1]:7000", "[fd09::2]:7001", "connected corked", 65536, pieces},
		"IPv6 in fragments":        {"[fd09::1]:7000", "[fd09::2]:7001", "", 1500, fragments},
		"IPv6 in small writes":     {"[fd09::1]:7000", "[fd09::2]:7001", "", 1280, slices.Repeat([]int{333}, 190)},
	} {
		t.Run(name, func(t *testing.T) {
			enterNetwork(t, "10.9.0.1/24", "10.9.0.2/24", "fd09::1/64", "fd09::2/64")
			check(t, netlink.LinkSetMTU(must(netlink.LinkByName("lo")), c.mtu))
			ipv6, to := strings.HasPrefix(c.at, "["), netip.MustParseAddrPort(c.to)
			fd, peer := open(t, ipv6, c.at), open(t, to.Addr().Is6(), c.to)
			check(t, unix.SetsockoptInt(peer, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 1<<20))
			sa, flags := must(inet.Sockaddr(to, ipv6)), unix.MSG_MORE
			if strings.Contains(c.how, "small") {
				check(t, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF, 1))
			}
			if strings.Contains(c.how, "connected") {
				check(t, unix.Connect(fd, sa))
				sa = nil
			}
			cork := func(fd, on int) { check(t, unix.SetsockoptInt(fd, unix.SOL_UDP, unix.UDP_CORK, on)) }
			corked := strings.Contains(c.how, "corked")
			if corked {
				flags = 0
			}
			begin := func() (all []byte) {
				if corked {
					cork(fd, 1)
				}
				for i, n := range c.sizes {
					data := bytes.Repeat([]byte{'a' + byte(i%26)}, n)
					check(t, unix.Sendto(fd, data, flags, sa))
					all = append(all, data...)
				}
				return all
			}
			finish := func(fd int, from netip.Addr, all []byte) {
				t.Helper()
				if corked {
					cork(fd, 0)
				} else {
					check(t, unix.Sendto(fd, []byte("end"), 0, sa))
					all = append(all, "end"...)
				}
				port := must(inet.Endpoint(must(unix.Getsockname(fd)))).Port()
				mustRead(t, peer, netip.AddrPortFrom(from, port), [][]byte{all})
			}
			all := begin()
			u, memory, err := reader().Read(fd)
			check(t, err)
			if have := must(inet.Unsent(fd)); !bytes.Equal(u.Data, all) || u.To != to || memory != have {
				t.Errorf("%d bytes instead of %d to %v, in %d bytes of %d", len(u.Data), len(all), u.To, memory, have)
			}
			finish(fd, u.From, all)
			if u, memory, err := reader().Read(fd); u != nil || memory != 0 || err != nil {
				t.Errorf("finished, and still %+v, %d bytes, %v", u, memory, err)
			}

			all = begin()
			if strings.Contains(c.how, "shut") {
				_ = unix.Shutdown(fd, unix.SHUT_RDWR) // it is not connected
			}
			s := must(Look(fd))
			s.Unfinished, _, err = reader().Read(fd)
			check(t, err)
			anew := again(t, fd, s)
			check(t, s.Begin(anew))
			check(t, s.Begin(anew))
			mustLookAlike(t, s, anew)
			if u, _, err = reader().Read(anew); !cmp.Equal(u, s.Unfinished, cmpopts.EquateComparable(netip.Addr{}, netip.AddrPort{}), cmpopts.EquateEmpty()) {
				t.Errorf("on the new socket: %+v, %v", u, err)
			}
			finish(anew, u.From, all)
		})
	}
}

// TestUnfinishedSettings: what was set for such a datagram alone is set on the new socket, too.
func TestUnfinishedSettings(t *testing.T) {
	for name, c := range map[string]struct{ at, from, gone, to string }{
		"IPv4":         {"0.0.0.0:7000", "10.9.0.3", "10.8.0.3", "10.9.0.2:7001"},
		"IPv4 in IPv6": {"[::]:7000", "10.9.0.3", "10.8.0.3", "10.9.0.2:7001"},
		"IPv6":         {"[::]:7000", "fd09::3", "fd08::3", "[fd09::2]:7001"},
	} {
		t.Run(name, func(t *testing.T) {
			enterNetwork(t, "10.9.0.1/24", "10.9.0.2/24", "10.9.0.3/24", "fd09::1/64", "fd09::2/64", "fd09::3/64")
			to := netip.MustParseAddrPort(c.to)
			fd, peer := open(t, c.at[0] == '[', c.at), open(t, to.Addr().Is6(), c.to)
			want := Unfinished{From: netip.MustParseAddr(c.from), To: to, Data: bytes.Repeat([]byte("x"), 250), Hops: 7, Class: 0x28, Mark: 5, Segment: 100}
			check(t, want.send(fd, c.at[0] == '['))
			s := must(Look(fd))
			u, _, err := reader().Read(fd)
			if s.Unfinished = u; !cmp.Equal(u, &want, cmpopts.EquateComparable(netip.Addr{}, netip.AddrPort{})) {
				t.Fatalf("%+v, %v", u, err)
			}
			for _, from := range []string{c.from, c.gone} {
				s.Unfinished.From = netip.MustParseAddr(from)
				fd = again(t, fd, s)
				check(t, s.Begin(fd))
				check(t, unix.Send(fd, []byte("end"), 0)) // nobody asks to whom
				queue := must(Queue(peer))
				for deadline := time.Now().Add(testenv.Timeout); len(queue) < 3 && time.Now().Before(deadline); queue = must(Queue(peer)) {
					<-time.After(time.Millisecond) // the kernel takes its time
				}
				var got []string
				for _, d := range queue {
					got = append(got, string(d.Data))
					if d.Hops != want.Hops || int16(d.Class) != want.Class || (d.From.Addr() == want.From) != (from == c.from) {
						t.Errorf("%d hops, class %#x, from %v", d.Hops, d.Class, d.From)
					}
				}
				if x := string(want.Data); !slices.Equal(got, []string{x[:100], x[:100], x[:50] + "end"}) {
					t.Errorf("the peer has got %q", got)
				}
				peer = again(t, peer, must(Look(peer)))
			}
		})
	}
}

// TestUnfinishedOptions: one that could not be begun again as it is is refused.
func TestUnfinishedOptions(t *testing.T) {
	enterNetwork(t, "10.9.0.1/24", "fd09::1/64")
	for to, o := range map[string]inet.Option{
		"10.9.0.1:7001":  {Level: unix.SOL_IP, Name: unix.IP_OPTIONS, Value: []byte{1, 1, 1, 1}}, // three times nothing (RFC 791)
		"[fd09::1]:7001": {Level: unix.SOL_IPV6, Name: unix.IPV6_DSTOPTS, Value: []byte{0, 0, 1, 4, 0, 0, 0, 0}},
	} {
		fd := open(t, to[0] == '[', "")
		check(t, inet.Set(fd, o.Level, o.Name, o.Value))
		check(t, unix.Sendto(fd, []byte("begun"), unix.MSG_MORE, must(inet.Sockaddr(netip.MustParseAddrPort(to), to[0] == '['))))
		if u, _, err := reader().Read(fd); u != nil || !errors.Is(err, ErrUnsupported) {
			t.Errorf("to %s: %+v, %v", to, u, err)
		}
	}
}

// TestUnfinishedDevice: a group of one link stays with its device.
func TestUnfinishedDevice(t *testing.T) {
	enterNetwork(t, "fd09::1/64")
	fd := open(t, true, "[fd09::1]:7000")
	to := netip.MustParseAddrPort("[ff02::77%eth0]:7001")
	awaitRoute(t, to.Addr().AsSlice(), "eth0", unix.RTN_MULTICAST)
	check(t, unix.Sendto(fd, []byte("begun"), unix.MSG_MORE, must(inet.Sockaddr(to, true))))
	s := must(Look(fd))
	for range 2 {
		var err error
		if s.Unfinished, _, err = reader().Read(fd); err != nil || s.Unfinished.To != to {
			t.Fatalf("%+v, %v", s.Unfinished, err)
		}
		fd = again(t, fd, s)
		check(t, s.Begin(fd))
	}
}
