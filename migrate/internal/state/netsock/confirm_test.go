package netsock

import (
	"encoding/json"
	"errors"
	"net/netip"
	"os"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

// restoredImage describes this process with n live connections at 192.0.2.1, of which every second has unread data.
func restoredImage(t *testing.T, n int) *image.Image {
	t.Helper()
	inettest.EnterNetwork(t)
	inettest.AddPair(t, "near", "far")
	link, err1 := netlink.LinkByName("near")
	address, err2 := netlink.ParseAddr("192.0.2.1/24")
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	if err := netlink.AddrAdd(link, address); err != nil {
		t.Fatal(err)
	}
	m := &image.Image{Processes: []image.Process{{PID: os.Getpid()}}}
	for i := range n {
		s := &tcprepair.Socket{
			State: tcprepair.Established, Local: netip.MustParseAddrPort("192.0.2.1:80"), Remote: netip.AddrPortFrom(netip.MustParseAddr("192.0.2.2"), uint16(1000+i)),
			Receive: tcprepair.Queue{Seq: uint32(100 * i), Data: make([]byte, i%2)}, Send: tcprepair.Queue{Seq: uint32(200 * i)},
			Window:     tcprepair.Window{SendWL1: uint32(100 * i), SendWindow: 500, MaxWindow: 500, ReceiveWindow: 500, ReceiveWindowT: uint32(100 * i)},
			Negotiated: tcprepair.Negotiated{MSS: 1000},
		}
		fd, err := tcprepair.Restore(s, false)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _, _ = tcprepair.Halt(fd), tcprepair.Discard(fd) })
		if err := tcprepair.Resume(fd, s); err != nil {
			t.Fatal(err)
		}
		seen, _, err := tcprepair.Look(fd)
		if err != nil {
			t.Fatal(err)
		}
		m.Files = append(m.Files, image.File{Kind: image.FileTCP, TCP: seen})
		m.Processes[0].Descriptors = append(m.Processes[0].Descriptors, image.Descriptor{FD: fd, File: i})
	}
	return m
}

func isHalted(t *testing.T, fd int) bool {
	t.Helper()
	on, err := unix.GetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR)
	if err != nil {
		t.Fatal(err)
	}
	return on != 0
}

// Exactly the connections that enter repair mode are in the journal, and all are read correctly.
func TestOnlyJournalledConnectionsAreHalted(t *testing.T) {
	const count = 3 * manyConnections
	for name, test := range map[string]struct {
		along  []string
		halted int
	}{
		"the address migrates":    {[]string{"192.0.2.1/32"}, count / 2},
		"the address stays":       {nil, count},
		"the peer's migrates too": {[]string{"192.0.2.1/32", "192.0.2.2/32"}, count},
	} {
		t.Run(name, func(t *testing.T) {
			m := restoredImage(t, count)
			descriptors, layout := newReaders(t)
			d := kind.NewTreeDump(image.Host{}, kind.Readers{Descriptors: descriptors, Sockets: layout}, nil)
			for _, p := range test.along {
				d.Addresses = append(d.Addresses, netip.MustParsePrefix(p))
			}
			d.Image, m.Addresses = m, d.Addresses
			if err := ConfirmEarly(d); err != nil {
				t.Fatal(err)
			}
			stored, err := json.Marshal(ToHalt(d))
			var journal Connections
			if err == nil {
				err = json.Unmarshal(stored, &journal)
			}
			if err == nil {
				err = DumpConnections(d)
			}
			if err != nil || len(journal) != test.halted {
				t.Fatalf("%d connections are journalled, want %d: %v", len(journal), test.halted, err)
			}
			listed := make(map[int]bool)
			for _, c := range journal {
				listed[c.FD] = true
			}
			for i, x := range m.Processes[0].Descriptors {
				if halted := isHalted(t, x.FD); halted != listed[x.FD] {
					t.Errorf("connection %d: halted: %v, journalled: %v", i, halted, listed[x.FD])
				}
				if s := m.Files[i].TCP; s.Receive.Seq != uint32(100*i) || len(s.Receive.Data) != i%2 || s.Send.Seq != uint32(200*i) || s.Window.SendWindow != 500 {
					t.Errorf("connection %d was read as %+v, %+v, %+v", i, s.Receive, s.Send, s.Window)
				}
			}
			if lost := ResumeConnections(journal); len(lost) > 0 {
				t.Error(lost)
			}
			for i, x := range m.Processes[0].Descriptors {
				if isHalted(t, x.FD) {
					t.Errorf("connection %d is still in repair mode", i)
				}
			}
		})
	}
}

// Journal entries share a socket only if they would restore the same options.
func TestJournalKeepsEachConnectionsOptions(t *testing.T) {
	m := restoredImage(t, 2*manyConnections)
	reuses := func(i int) int { return i / 3 % 2 }
	for i, x := range m.Processes[0].Descriptors {
		err := unix.SetsockoptInt(x.FD, unix.SOL_SOCKET, unix.SO_REUSEADDR, reuses(i))
		if err == nil {
			m.Files[i].TCP, err = tcprepair.Dump(x.FD)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	stored, err := json.Marshal(ToResume(m))
	var journal Connections
	if err == nil {
		err = json.Unmarshal(stored, &journal)
	}
	if lost := ResumeConnections(journal); err != nil || len(lost) > 0 {
		t.Fatal(err, lost)
	}
	for i, x := range m.Processes[0].Descriptors {
		if got, err := unix.GetsockoptInt(x.FD, unix.SOL_SOCKET, unix.SO_REUSEADDR); err != nil || got != reuses(i) {
			t.Errorf("connection %d has SO_REUSEADDR %d, want %d: %v", i, got, reuses(i), err)
		}
	}
}
