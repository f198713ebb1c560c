package lifecycle

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind/kindtest"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
	"github.com/pagurus-project/pagurus/tcprepair/udp"
)

// A datagram that the program has begun is begun again once, also if who has done so is followed by
// another one.
func TestBegun(t *testing.T) {
	inettest.EnterNetwork(t)
	peer, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer peer.Close()
	to := peer.LocalAddr().(*net.UDPAddr).AddrPort()
	s := &udp.Socket{
		Local: netip.MustParseAddrPort("127.0.0.1:7000"), Buffers: inet.Buffers{Send: 1 << 17, Receive: 1 << 17},
		Unfinished: &udp.Unfinished{From: to.Addr(), To: to, Data: []byte("begun, "), Class: -1},
	}
	fd, err := udp.Restore(s, false)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	a, err := ArrivalOf(&image.Image{
		Processes: []image.Process{{PID: os.Getpid(), Descriptors: []image.Descriptor{{FD: fd}}}},
		Files:     []image.File{{Kind: image.FileUDP, UDP: s}},
	}, "", &netsock.EarlyConnections{}, nil, nil)
	path := filepath.Join(t.TempDir(), "arrival")
	for range 2 {
		if err == nil {
			err = a.Save(path)
		}
		if err == nil {
			a, err = LoadArrival(path)
		}
		if lost := a.Arrive(nil); err != nil || len(lost) > 0 {
			t.Fatal(err, lost)
		}
	}
	if err := unix.Sendto(fd, []byte("finished"), 0, nil); err != nil {
		t.Fatal(err)
	}
	buf := make([]byte, 100)
	if n, err := peer.Read(buf); err != nil || string(buf[:n]) != "begun, finished" {
		t.Errorf("the peer has got %q, %v", buf[:n], err)
	}
}

// What waits in a socket that is bound to a device arrives there, if it is clear by which device it is to come.
func TestDatagramsToBound(t *testing.T) {
	kindtest.EnterWired(t)
	for local, lost := range map[string]int{"10.9.0.1:7000": 0, "0.0.0.0:7001": 1} {
		s := &udp.Socket{
			Local: netip.MustParseAddrPort(local), Buffers: inet.Buffers{Send: 1 << 17, Receive: 1 << 17},
			Options: []inet.Option{{Level: unix.SOL_SOCKET, Name: unix.SO_BINDTODEVICE, Value: []byte("wire")}},
		}
		to := netip.AddrPortFrom(netip.MustParseAddr("10.9.0.1"), s.Local.Port())
		s.Queue = []udp.Datagram{{From: netip.MustParseAddrPort("10.9.0.2:7"), To: to, Data: []byte("unread")}}
		fd, err := udp.Restore(s, false)
		if err != nil {
			t.Fatal(err)
		}
		a, err := ArrivalOf(&image.Image{Files: []image.File{{Kind: image.FileUDP, UDP: s}}}, "", &netsock.EarlyConnections{}, nil, nil)
		if err != nil || a.Lost != lost {
			t.Errorf("%s: %d are lost, %v", local, a.Lost, err)
		}
		if all := a.Arrive(&netsock.EarlyConnections{}); len(all) != lost {
			t.Errorf("%s: lost: %v", local, all)
		}
		if lost == 0 {
			buf := make([]byte, 100)
			err := errors.Join(unix.SetNonblock(fd, false), unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, new(unix.NsecToTimeval(int64(testenv.Timeout)))))
			n, _, err1 := unix.Recvfrom(fd, buf, 0)
			for errors.Is(err1, unix.EINTR) {
				n, _, err1 = unix.Recvfrom(fd, buf, 0)
			}
			if err != nil || err1 != nil || string(buf[:n]) != "unread" {
				t.Errorf("%s: it has got %q, %v", local, buf[:max(n, 0)], errors.Join(err, err1))
			}
		}
		unix.Close(fd)
	}
}

// What waits in a socket at an address that the host does not have is not for who has that port at one of the host's.
func TestDatagramsToNobodyElse(t *testing.T) {
	inettest.EnterNetwork(t)
	other, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(netip.MustParseAddrPort("127.0.0.1:7000")))
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	waiting := func(local, data string) image.File {
		d := udp.Datagram{From: netip.MustParseAddrPort("127.0.0.1:53"), To: netip.MustParseAddrPort("203.0.113.1:7000"), Data: []byte(data)}
		return image.File{Kind: image.FileUDP, UDP: &udp.Socket{Local: netip.MustParseAddrPort(local), Queue: []udp.Datagram{d}}}
	}
	// The second could not be made beside the other one. What is in it shows where the first one's would have gone.
	a, err := ArrivalOf(&image.Image{Files: []image.File{waiting("203.0.113.1:7000", "forged"), waiting("0.0.0.0:7000", "anywhere")}}, "", &netsock.EarlyConnections{}, nil, nil)
	if lost := a.Arrive(nil); err != nil || len(lost) != 1 {
		t.Errorf("lost: %v, %v", lost, err)
	}
	buf := make([]byte, 100)
	if n, err := other.Read(buf); err != nil || string(buf[:n]) != "anywhere" {
		t.Errorf("it has got %q, %v", buf[:n], err)
	}
}
