package image

import (
	"errors"
	"net/netip"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/packet"
	"github.com/pagurus-project/pagurus/tcprepair/raw"
	"github.com/pagurus-project/pagurus/tcprepair/udp"
)

func withSockets() *Image {
	m := sample()
	for _, options := range [][]inet.Option{
		{{Level: 1, Name: 2, Value: []byte{1, 0, 0, 0}}, {Level: 6, Name: 1, Value: []byte{1, 0, 0, 0}}},
		nil,
		{{Level: 1, Name: 2, Value: []byte{1, 0, 0, 0}}, {Level: 6, Name: 1, Value: []byte{0, 0, 0, 0}}},
	} {
		m.Files = append(m.Files, File{
			Kind: FileTCP, Object: None, Pipe: None, Socket: None,
			TCP: &tcprepair.Socket{State: tcprepair.Listen, Local: netip.MustParseAddrPort("10.0.0.1:80"), Backlog: 1, Options: options},
		})
	}
	return m
}

// withDatagrams has a socket of each other kind, and a connection that was closed.
func withDatagrams() *Image {
	m := sample()
	here, there := netip.MustParseAddrPort("10.0.0.1:53"), netip.MustParseAddrPort("10.0.0.2:1234")
	options := []inet.Option{{Level: 1, Name: 2, Value: []byte{1, 0, 0, 0}}}
	m.Files = append(m.Files,
		File{Kind: FileUDP, UDP: &udp.Socket{
			Local: here, Remote: there, Options: options,
			Queue: []udp.Datagram{{From: there, To: here, Data: []byte("unread")}}, Unfinished: &udp.Unfinished{From: here.Addr(), To: there, Data: []byte("unsent")},
		}},
		File{Kind: FileRaw, Raw: &raw.Socket{Protocol: 1, Options: options}},
		File{Kind: FilePacket, Packet: &packet.Socket{Type: 3, Protocol: 3, Device: "eth0", Memberships: []packet.Membership{{Device: "eth0", Type: 1, Count: 1}}}})
	m.Orphans = []*tcprepair.Socket{{State: tcprepair.FinWait2, Local: here, Remote: there, Negotiated: tcprepair.Negotiated{MSS: 1460}}}
	return m
}

// Options that sockets have in common are written once, and are each socket's own again.
func TestOptionsOfManySockets(t *testing.T) {
	m := withSockets()
	before := withSockets()
	data, err := m.Encode()
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(before.Files, m.Files, sameAs); diff != "" {
		t.Errorf("writing has changed the image:\n%s", diff)
	}
	got, err := Decode(data, nil)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(m, got, sameAs); diff != "" {
		t.Errorf("image (-want +got):\n%s", diff)
	}
	if w := m.written(); len(w.Options) != 3 || len(w.Used) != 3 {
		t.Errorf("%d options of %d sockets are written", len(w.Options), len(w.Used))
	}
}

// What says nonsense about options is refused.
func TestOptionsOfSocketsThatAreNotThere(t *testing.T) {
	for name, spoil := range map[string]func(*writtenImage){
		"too few sockets":     func(w *writtenImage) { w.Used = w.Used[:2] },
		"too many sockets":    func(w *writtenImage) { w.Used = append(w.Used, nil) },
		"beyond the list":     func(w *writtenImage) { w.Used[1] = []byte{3} },
		"a number is cut off": func(w *writtenImage) { w.Used[1] = []byte{0x80} },
		"a number is endless": func(w *writtenImage) { w.Used[1] = []byte{255, 255, 255, 255, 255, 255, 255, 255, 255, 255, 1} },
	} {
		w := withSockets().written()
		w.Version = Version
		spoil(w)
		data, err := encode(w)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := Decode(data, nil); err == nil {
			t.Errorf("%s: nothing is wrong", name)
		}
	}
}

// withEarly is an image with three connections that came before it.
func withEarly() (*Image, *Early) {
	socket := func(port uint16) *tcprepair.Socket {
		return &tcprepair.Socket{
			State: tcprepair.Established, Local: netip.MustParseAddrPort("10.0.0.1:80"), Remote: netip.AddrPortFrom(netip.MustParseAddr("10.0.0.2"), port),
			Negotiated: tcprepair.Negotiated{MSS: 1460},
		}
	}
	early := &Early{Connections: []EarlyConnection{{Flags: 2, TCP: socket(1)}, {Flags: 4, TCP: socket(2)}, {Flags: 6, TCP: socket(3)}}}
	file := func(number int) File {
		c := early.Connections[number-1]
		return File{Kind: FileTCP, Flags: c.Flags, TCP: c.TCP, Early: number, Object: None, Pipe: None, Socket: None}
	}
	m := withSockets()
	m.Files = slices.Concat(m.Files[:2], []File{file(3), file(1)}, m.Files[2:], []File{file(2)})
	return m, early
}

// A connection that is still what came early takes its number, and is that.
func TestConnectionsThatCameEarly(t *testing.T) {
	m, early := withEarly()
	data, err := m.Encode()
	if err != nil {
		t.Fatal(err)
	}
	got, err := Decode(data, early)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(m, got, sameAs); diff != "" {
		t.Errorf("image (-want +got):\n%s", diff)
	}
	if got.Files[2].TCP != early.Connections[2].TCP {
		t.Error("it is not what came")
	}
	for name, spoil := range map[string]func(*writtenImage) *Early{
		"nothing came":              func(*writtenImage) *Early { return nil },
		"fewer came":                func(*writtenImage) *Early { return &Early{Connections: early.Connections[:2]} },
		"number 0":                  func(w *writtenImage) *Early { w.Same = []byte{0, 0}; return early },
		"behind more than there is": func(w *writtenImage) *Early { w.Same = []byte{100, 1}; return early },
		"cut off":                   func(w *writtenImage) *Early { w.Same = []byte{0}; return early },
		"among the others":          func(w *writtenImage) *Early { w.Files[0].Early = 1; return early },
	} {
		w := m.written()
		known := spoil(w)
		data, err := encode(w)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := Decode(data, known); !errors.Is(err, ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
