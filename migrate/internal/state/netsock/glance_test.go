package netsock

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

// What a glance tells of a connection is what system calls tell of it, whatever option is
// set, also when the options of others like it were looked up before.
func TestGlance(t *testing.T) {
	descriptors, layout := newReaders(t)
	var memory []byte // of the socket that was looked at last
	glance := func(fd int) *tcprepair.Glance {
		var g *tcprepair.Glance
		found := false
		err := descriptors.Each(procfs.Process{PID: os.Getpid()}, func(d *kstate.Descriptor) error {
			if d.FD == fd {
				g, found, memory = layout.Glance(d.TCP, d.UID, d.GID), true, slices.Clone(d.TCP)
			}
			return nil
		})
		if err != nil || !found {
			t.Fatalf("descriptor %d is found: %t, %v", fd, found, err)
		}
		return g
	}
	for _, test := range ways {
		t.Run(test.name, func(t *testing.T) {
			fd := accepted(t, test.at, test.to, test.ipv6)
			settings, reads := make(tcprepair.Settings), 0
			var imprint []byte
			var last *tcprepair.Socket
			duplicate := func() (int, error) {
				reads++
				return unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
			}
			compare := func(after string) {
				t.Helper()
				var g *tcprepair.Glance
				var want *tcprepair.Socket
				for again := true; again; { // while a packet that comes changes something
					before, _, err := tcprepair.Look(fd)
					if err != nil {
						t.Fatal(err)
					}
					if g = glance(fd); g == nil {
						t.Fatalf("after %s there is nothing to be seen", after)
					}
					if err := settings.Complete(g, duplicate); err != nil {
						t.Fatal(err)
					}
					if want, _, err = tcprepair.Look(fd); err != nil {
						t.Fatal(err)
					}
					again = !reflect.DeepEqual(before, want)
				}
				// The imprint says that it is the same only if it is.
				if same := layout.HasImprint(memory, imprint); same && !reflect.DeepEqual(last, g.Socket) || !same && after == "nothing" {
					t.Errorf("after %s it has the imprint: %t; it was %+v, and is %+v", after, same, last, g.Socket)
				}
				imprint, last = layout.Imprint(memory), g.Socket
				asked, seen := labelled(want.Options), labelled(slices.Concat(g.Socket.Options, g.Socket.Own))
				const hops = "IPV6_UNICAST_HOPS" // the route's, unless it was set: then a new socket has it, too
				if _, told := labelled(g.Socket.Own)[hops]; !told {
					delete(asked, hops)
					delete(seen, hops)
				}
				if !reflect.DeepEqual(asked, seen) { // to look for differences each time takes minutes in a guest
					t.Errorf("after %s (-system calls +glance):\n%s", after, cmp.Diff(asked, seen))
				}
				if diff := cmp.Diff(want, g.Socket, cmpopts.IgnoreFields(tcprepair.Socket{}, "Options", "Own"), cmpopts.IgnoreFields(tcprepair.Negotiated{}, "MSS"), cmpopts.EquateEmpty(), cmp.Comparer(func(a, b netip.AddrPort) bool { return a == b })); diff != "" {
					t.Errorf("after %s (-system calls +glance):\n%s", after, diff)
				}
			}
			compare("accept")
			if compare("nothing"); reads != 1 {
				t.Errorf("options were read %d times", reads)
			}
			for _, o := range labelledKinds(t, fd, test.ipv6) {
				if o.Label == "SO_BINDTODEVICE" {
					continue // seen below
				}
				for _, value := range inettest.Values(o) {
					if err := inet.Set(fd, o.Level, o.Name, value); err == nil {
						compare(o.Label)
					}
				}
			}
			for _, b := range []int{unix.SO_SNDBUF, unix.SO_RCVBUF} {
				if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, b, 10000); err != nil {
					t.Fatal(err)
				}
				compare("setting a buffer")
			}
			if err := unix.Shutdown(fd, unix.SHUT_RD); err != nil {
				t.Fatal(err)
			}
			compare("shutdown for reading")
			if err := unix.Shutdown(fd, unix.SHUT_WR); err != nil {
				t.Fatal(err)
			}
			for {
				if s, _, err := tcprepair.Look(fd); err != nil || s.State == tcprepair.FinWait2 {
					break
				}
			}
			compare("shutdown")
		})
	}
	t.Run("special", func(t *testing.T) {
		bound := accepted(t, "127.0.0.1:0", "127.0.0.1", false)
		if err := unix.SetsockoptString(bound, unix.SOL_SOCKET, unix.SO_BINDTODEVICE, "lo"); err != nil {
			t.Fatal(err)
		}
		listener, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer unix.Close(listener)
		filtered := accepted(t, "127.0.0.1:0", "127.0.0.1", false)
		if err := (inet.Filter{uint64(unix.BPF_RET|unix.BPF_K) | 0xffffffff<<32}).Attach(filtered); err != nil {
			t.Fatal(err)
		}
		if glance(filtered) != nil {
			t.Error("a filter is not to be seen at once")
		}
		headed := accepted(t, "[::1]:0", "::1", true)
		if err := inet.SetHeaders(headed, []inet.Option{inettest.Header(true)}); err != nil {
			t.Fatal(err)
		}
		if glance(headed) != nil {
			t.Error("an extension header is not to be seen at once")
		}
		if glance(bound) != nil || glance(listener) != nil {
			t.Error("a connection that is bound to a device, or a socket without one, is to be seen at once")
		}
		if err := unix.Listen(listener, 1); err != nil {
			t.Fatal(err)
		}
		if glance(listener) != nil {
			t.Error("a listener is to be seen at once")
		}
	})
}

// What a copy of a halted connection tells is what system calls tell of it, as long as nothing is
// in its queues.
func TestQuietConnections(t *testing.T) {
	descriptors, layout := newReaders(t)
	for _, test := range ways {
		t.Run(test.name, func(t *testing.T) {
			fd := accepted(t, test.at, test.to, test.ipv6)
			look := func() (copied []byte) {
				t.Helper()
				err := descriptors.Each(procfs.Process{PID: os.Getpid()}, func(d *kstate.Descriptor) error {
					if d.FD == fd {
						copied = slices.Clone(d.TCP)
					}
					return nil
				})
				if err != nil || copied == nil {
					t.Fatalf("descriptor %d was not seen, %v", fd, err)
				}
				return copied
			}
			g := layout.Glance(look(), uint32(os.Getuid()), uint32(os.Getgid()))
			if g == nil {
				t.Fatal("there is nothing to be seen")
			}
			if err := make(tcprepair.Settings).Complete(g, func() (int, error) { return unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0) }); err != nil {
				t.Fatal(err)
			}
			s := g.Socket
			dump := func() bool {
				t.Helper()
				clock, err := tcprepair.Clock()
				if err != nil {
					t.Fatal(err)
				}
				quiet, err := layout.DumpQuiet(s, look(), clock)
				if err != nil {
					t.Fatal(err)
				}
				return quiet
			}
			if err := tcprepair.Halt(fd); err != nil {
				t.Fatal(err)
			}
			if !dump() {
				t.Error("one that has nothing in its queues is not read")
			}
			want := *s
			if err := tcprepair.DumpRest(fd, &want); err != nil {
				t.Fatal(err)
			}
			if ahead := int32(s.Timestamp - want.Timestamp); ahead > 2 || ahead < -10_000 || s.Timestamp%2 != 0 {
				t.Errorf("timestamp %d, want %d", s.Timestamp, want.Timestamp)
			}
			s.Timestamp = want.Timestamp
			if diff := cmp.Diff(&want, s, cmpopts.EquateEmpty(), cmpopts.EquateComparable(netip.AddrPort{})); diff != "" {
				t.Errorf("it is (-system calls +copy):\n%s", diff)
			}
			for _, queue := range []int{1, 2} { // TCP_RECV_QUEUE, TCP_SEND_QUEUE
				if err := errors.Join(tcprepair.Halt(fd), unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR_QUEUE, queue)); err != nil {
					t.Fatal(err)
				}
				if _, err := unix.Write(fd, []byte("something")); err != nil {
					t.Fatal(err)
				}
				if dump() {
					t.Errorf("queue %d has something, and is not read", queue)
				}
				if queue == 1 {
					if err := unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_OFF_NO_WP); err != nil {
						t.Fatal(err)
					}
					if _, err := unix.Read(fd, make([]byte, 100)); err != nil {
						t.Fatal(err)
					}
					if err := tcprepair.Halt(fd); err != nil {
						t.Fatal(err)
					}
					if !dump() {
						t.Error("one whose queue was read is not")
					}
				}
			}
		})
	}
}

// ways are how connections are made: where one listens, and where it is found.
var ways = []struct {
	name, at, to string
	ipv6         bool
}{
	{"IPv4", "127.0.0.1:0", "127.0.0.1", false},
	{"IPv6", "[::1]:0", "::1", true},
	{"mapped", "[::]:0", "::ffff:127.0.0.1", true},
}

// newReaders are what shows connections at once.
func newReaders(t *testing.T) (*kstate.DescriptorReader, *tcprepair.Layout) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	descriptors, err := kstate.NewDescriptorReader()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = descriptors.Close() })
	layout, err := tcprepair.NewLayout()
	if err != nil {
		t.Fatal(err)
	}
	return descriptors, layout
}

// accepted makes a connection and returns its accepted end.
func accepted(t *testing.T, at, to string, ipv6 bool) int {
	t.Helper()
	network := "tcp4"
	if ipv6 {
		network = "tcp"
	}
	var config net.ListenConfig
	config.SetMultipathTCP(false)
	l, err := config.Listen(t.Context(), network, at)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	dialed, err := net.Dial("tcp", netip.AddrPortFrom(netip.MustParseAddr(to).Unmap(), uint16(l.Addr().(*net.TCPAddr).Port)).String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { dialed.Close() })
	conn, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	file, err := conn.(*net.TCPConn).File()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { file.Close() })
	return int(file.Fd())
}

func labelled(all []inet.Option) map[string][]byte {
	m := make(map[string][]byte)
	for _, o := range all {
		m[inet.TCP.Kind(o.Level, o.Name).Label] = o.Value
	}
	return m
}

func labelledKinds(t *testing.T, fd int, ipv6 bool) []*inet.Kind {
	t.Helper()
	all, err := inet.TCP.Read(fd, ipv6)
	if err != nil {
		t.Fatal(err)
	}
	kinds := make([]*inet.Kind, len(all))
	for i, o := range all {
		kinds[i] = inet.TCP.Kind(o.Level, o.Name)
	}
	return kinds
}
