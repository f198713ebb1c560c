package netsock

import (
	"context"
	"encoding/binary"
	"errors"
	"os"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

// What the kernel takes and never tells again arrives with sockets of all kinds.
func TestHiddenOptions(t *testing.T) {
	inettest.EnterNetwork(t)
	hidden, err := inet.NewHiddenReader()
	if err != nil {
		t.Fatal(err)
	}
	defer hidden.Close()
	ctx, cancel := context.WithTimeout(t.Context(), testenv.Timeout)
	defer cancel()
	budget := inet.Option{Level: unix.SOL_SOCKET, Name: unix.SO_BUSY_POLL_BUDGET, Value: []byte{64, 0, 0, 0}}
	mtu := inet.Option{Level: unix.SOL_IPV6, Name: unix.IPV6_MTU, Value: []byte{0, 5, 0, 0}}
	info := inet.Option{Level: unix.SOL_IPV6, Name: unix.IPV6_PKTINFO, Value: append(make([]byte, 15), 1, 1, 0, 0, 0)} // ::1 at lo
	size := inet.Option{Level: unix.SOL_TCP, Name: unix.TCP_MAXSEG, Value: []byte{0x18, 2, 0, 0}}                      // 536, which looks as if it was not set
	must := func(fd int, err error) int {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return fd
	}
	listener := func() int {
		fd := must(unix.Socket(unix.AF_INET6, unix.SOCK_STREAM, 0))
		if err := errors.Join(unix.Bind(fd, &unix.SockaddrInet6{Addr: [16]byte{15: 1}}), unix.Listen(fd, 1)); err != nil {
			t.Fatal(err)
		}
		return fd
	}
	for _, test := range []struct {
		name string
		open func() int
		set  []inet.Option
	}{
		{"unbound", func() int { return must(unix.Socket(unix.AF_INET6, unix.SOCK_STREAM, 0)) }, []inet.Option{budget, mtu, info, size}},
		{"listener", listener, []inet.Option{budget, mtu, info, size}},
		{"connection", func() int {
			l := listener()
			defer unix.Close(l)
			at, err := unix.Getsockname(l)
			if err == nil {
				err = inettest.Connect(must(unix.Socket(unix.AF_INET6, unix.SOCK_STREAM, 0)), at)
			}
			if err != nil {
				t.Fatal(err)
			}
			fd, _, err := inettest.Accept(l)
			return must(fd, err)
		}, []inet.Option{budget, mtu, info, size}},
		{"UDP", func() int { return must(unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM, 0)) }, []inet.Option{budget, mtu, info}},
		{"UDP, IPv4", func() int { return must(unix.Socket(unix.AF_INET, unix.SOCK_DGRAM, 0)) }, []inet.Option{budget}},
		{"raw", func() int { return must(unix.Socket(unix.AF_INET6, unix.SOCK_RAW, unix.IPPROTO_ICMPV6)) }, []inet.Option{budget, mtu, info}},
		{"raw, of TCP", func() int { return must(unix.Socket(unix.AF_INET, unix.SOCK_RAW, unix.IPPROTO_TCP)) }, []inet.Option{budget}},
		{"packet", func() int { return must(unix.Socket(unix.AF_PACKET, unix.SOCK_RAW, 0)) }, []inet.Option{budget}},
	} {
		fd := test.open() // not in a test of its own, which would be in another network
		if has, err := hidden.Read(fd); err != nil || len(has) > 0 {
			t.Errorf("%s: a new one has %v, %v", test.name, has, err)
		}
		for _, o := range test.set {
			if err := inet.Set(fd, o.Level, o.Name, o.Value); err != nil {
				t.Fatal(err)
			}
		}
		want, err := hidden.Read(fd)
		if err != nil || len(want) != len(test.set) {
			t.Errorf("%s has %v, %v", test.name, want, err)
		}
		for _, o := range want {
			known := slices.ContainsFunc(test.set, func(set inet.Option) bool {
				if set.Name == unix.IPV6_PKTINFO && set.Level == unix.SOL_IPV6 {
					set.Value = append(slices.Clone(set.Value[:16]), "lo"...)
				}
				return inet.SameOptions([]inet.Option{o}, []inet.Option{set})
			})
			if !known {
				t.Errorf("%s has %v", test.name, o)
			}
		}

		d := &kind.ProcessDump{TreeDump: kind.NewTreeDump(image.Host{}, kind.Readers{Hidden: hidden}, nil)}
		f := image.File{}
		if err := dumpSocket(d, &kind.OpenFile{PID: os.Getpid(), FD: fd}, &f); err != nil || len(d.Blockers) > 0 {
			t.Fatalf("%s: %v, %v", test.name, err, d.Blockers)
		}
		if isConnection(&f) {
			if err := tcprepair.DumpRest(fd, f.TCP); err != nil {
				t.Fatal(err)
			}
		}
		unix.Close(fd)
		m := &image.Image{Files: []image.File{f}}
		open := map[image.FileKind]kind.File{image.FileTCP: TCP, image.FileUDP: UDP, image.FileRaw: RawSocket, image.FilePacket: PacketSocket}[f.Kind].Open
		moved, err := open(kind.NewTreeRestore(m), &m.Files[0])
		// The closed socket keeps its address while another process that inspects descriptors holds a reference.
		for f.Kind == image.FileTCP && errors.Is(err, unix.EADDRNOTAVAIL) && wait.Sleep(ctx, 10*time.Millisecond) {
			moved, err = open(kind.NewTreeRestore(m), &m.Files[0])
		}
		if err != nil {
			t.Fatalf("%s: %v", test.name, err)
		}
		if isConnection(&f) {
			if err := tcprepair.Activate(moved, f.TCP); err != nil {
				t.Errorf("%s: %v", test.name, err)
			}
		}
		if has, err := hidden.Read(moved); err != nil || !inet.SameOptions(want, has) {
			t.Errorf("%s has %v before and %v after, %v", test.name, want, has, err)
		}
		unix.Close(moved)
	}
	loopback := &unix.SockaddrInet6{Addr: [16]byte{15: 1}, Port: 9}
	number := func(n uint32) []byte { return binary.NativeEndian.AppendUint32(nil, n) }
	for name, use := range map[string]func(fd int) error{
		"numbered times": func(fd int) error {
			return errors.Join(inet.Set(fd, unix.SOL_SOCKET, unix.SO_TIMESTAMPING, number(unix.SOF_TIMESTAMPING_OPT_ID|unix.SOF_TIMESTAMPING_TX_SOFTWARE)),
				unix.Sendto(fd, []byte("x"), 0, loopback))
		},
		"its own memory": func(fd int) error {
			return errors.Join(inet.Set(fd, unix.SOL_SOCKET, unix.SO_ZEROCOPY, number(1)), unix.Sendto(fd, []byte("x"), unix.MSG_ZEROCOPY, loopback))
		},
	} {
		fd := must(unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM, 0))
		if err := use(fd); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if has, err := hidden.Read(fd); !errors.Is(err, inet.ErrUnsupported) {
			t.Errorf("one with %s has %v, %v", name, has, err)
		}
		unix.Close(fd)
	}
}
