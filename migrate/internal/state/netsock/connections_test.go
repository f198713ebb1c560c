package netsock

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

// Clients that wait to be accepted can be handed over where they have come to a listener, by an address that goes along,
// whatever the source's kernel can restore. Others keep the process where it is until it has accepted them.
func TestUnsettled(t *testing.T) {
	waits := func(port uint16) *netlink.Socket {
		return &netlink.Socket{State: unix.BPF_TCP_ESTABLISHED, ID: netlink.SocketID{
			Source: []byte{192, 0, 2, 1}, SourcePort: port, Destination: []byte{192, 0, 2, 2}, DestinationPort: 4000,
		}}
	}
	all := Unowned{waits(80), waits(81)}
	along, listeners := []netip.Prefix{netip.MustParsePrefix("192.0.2.1/24")}, []netip.AddrPort{netip.MustParseAddrPort("0.0.0.0:80")}
	one, other := "192.0.2.1:80 and 192.0.2.2:4000", "192.0.2.1:81 and 192.0.2.2:4000"
	defer func(before func() error) { CanFillListeners = before }(CanFillListeners)
	for _, c := range []struct {
		name           string
		kernel         error
		along          []netip.Prefix
		waiting, stuck []string
	}{
		{"an address that migrates", nil, along, []string{one}, []string{other}},
		{"a source that cannot fill queues", errors.ErrUnsupported, along, []string{one}, []string{other}},
		{"an address that stays", nil, nil, nil, []string{one}},
	} {
		CanFillListeners = func() error { return c.kernel }
		u := all.Unsettled(c.along, listeners, Doors{})
		if diff := cmp.Diff([][]string{c.waiting, c.stuck}, [][]string{u.Waiting, u.Stuck}); diff != "" {
			t.Errorf("%s: %s", c.name, diff)
		}
		if u.KeepQueued(); len(u.Waiting)+len(u.Queued()) != 0 || len(u.Stuck) != len(c.waiting)+len(c.stuck) {
			t.Errorf("%s, to a destination that cannot fill queues: %v wait, and %v are stuck", c.name, u.Waiting, u.Stuck)
		}
	}
}

// A connection of several processes goes on though one of them was killed.
func TestResumeShared(t *testing.T) {
	inettest.EnterNetwork(t)
	listener, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	conn, err := net.Dial("tcp4", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	file, err := conn.(*net.TCPConn).File()
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	fd := int(file.Fd())
	if err := tcprepair.Halt(fd); err != nil {
		t.Fatal(err)
	}
	killed := exec.Command("true")
	if err := killed.Run(); err != nil {
		t.Fatal(err)
	}
	m := &image.Image{Files: []image.File{{Kind: image.FileTCP, TCP: &tcprepair.Socket{State: tcprepair.Established}}}}
	for _, pid := range []int{killed.Process.Pid, os.Getpid()} {
		m.Processes = append(m.Processes, image.Process{PID: pid, Descriptors: []image.Descriptor{{FD: fd}}})
	}
	if lost := ResumeConnections(ToResume(m)); len(lost) > 0 {
		t.Error(lost)
	}
	if halted, err := unix.GetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR); err != nil || halted != 0 {
		t.Errorf("it is still halted: %d, %v", halted, err)
	}
}

// What could not be put into its listener after the decision is waited for before it.
func TestUnfillable(t *testing.T) {
	at := netip.MustParseAddrPort("10.0.0.1:80")
	listener := func(mptcp bool, reuse byte) image.File {
		options := []inet.Option{{Level: unix.SOL_SOCKET, Name: unix.SO_REUSEADDR, Value: []byte{reuse, 0, 0, 0}}}
		return image.File{TCP: &tcprepair.Socket{State: tcprepair.Listen, Local: at, MPTCP: mptcp, Options: options}}
	}
	for name, c := range map[string]struct {
		files []image.File
		stuck bool
	}{
		"of Go":        {[]image.File{listener(true, 1)}, false},
		"plain ones":   {[]image.File{listener(false, 0), listener(false, 0)}, false},
		"no reuse":     {[]image.File{listener(true, 0)}, true},
		"two of MPTCP": {[]image.File{listener(true, 1), listener(true, 1)}, true},
	} {
		u := Unsettled{waiting: []forward.Flow{{Local: at}}}
		if u.AddUnfillable(&image.Image{Files: c.files}); len(u.Stuck) > 0 != c.stuck {
			t.Errorf("%s: stuck are %q", name, u.Stuck)
		}
	}
}

// An end that has had its peer's FIN acknowledges it within 40 ms. At a loopback address the other end has to be there by then, however
// many sockets are made in between, or the host answers with a reset.
func TestLoopbackEndsWait(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("repair mode takes root")
	}
	const pairs = 2000
	m := &image.Image{Files: make([]image.File, 2*pairs), Processes: make([]image.Process, 1)}
	for i, fd := range halfClosed(t, pairs) {
		s, err := tcprepair.Dump(fd)
		if err != nil {
			t.Fatal(err)
		}
		if err := tcprepair.Discard(fd); err != nil {
			t.Fatal(err)
		}
		m.Files[i] = image.File{Kind: image.FileTCP, TCP: s}
		m.Processes[0].Descriptors = append(m.Processes[0].Descriptors, image.Descriptor{FD: i, File: image.Index(i)})
	}
	r := &kind.TreeRestore{Image: m}
	*restoredNetwork(r) = networkRestore{restorer: &tcprepair.Restorer{}, premade: make(map[*image.File]int)}
	if err := restoreConnections(r); err != nil {
		t.Error(err)
	}
	reset := 0
	for f, fd := range restoredNetwork(r).premade {
		if info, err := unix.GetsockoptTCPInfo(fd, unix.SOL_TCP, unix.TCP_INFO); err != nil || tcprepair.State(info.State) != f.TCP.State {
			reset++
		}
		defer tcprepair.Discard(fd)
	}
	if reset > 0 || len(restoredNetwork(r).premade) != 2*pairs {
		t.Errorf("%d of %d ends are not as they were", reset, len(restoredNetwork(r).premade))
	}
}

// halfClosed returns the ends of so many connections: first all in CLOSE-WAIT, then their peers in FIN-WAIT-2.
func halfClosed(t *testing.T, pairs int) []int {
	must := func(fd int, err error) int {
		if err != nil {
			t.Fatal(err)
		}
		return fd
	}
	open := func() int { return must(unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)) }
	listener := open()
	defer unix.Close(listener)
	must(0, errors.Join(unix.Bind(listener, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}), unix.Listen(listener, 1)))
	at, err := unix.Getsockname(listener)
	must(0, err)
	ends := make([]int, 2*pairs)
	for i := range pairs {
		client := open()
		must(0, inettest.Connect(client, at))
		server, _, err := inettest.Accept(listener)
		must(0, errors.Join(err, unix.Shutdown(client, unix.SHUT_WR)))
		must(inettest.Read(server, make([]byte, 1)))
		must(0, unix.SetsockoptInt(server, unix.SOL_TCP, unix.TCP_QUICKACK, 1)) // of the FIN, now
		ends[i], ends[pairs+i] = server, client
	}
	return ends
}
