package packet

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"slices"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/diag"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// told is what the kernel tells of a socket only in its list (sock_diag(7)).
type told struct {
	copyThreshold     uint32
	memberships       []Membership
	receive, transmit *Ring
	group             *uint16 // the ID of its fanout group
}

// list describes all packet sockets. The kernel cannot be asked for a single one (packet_diag_handler_dump,
// net/packet/diag.c).
func list() ([]netlink.Message, error) {
	conn, err := diag.Dial()
	if err != nil {
		return nil, fmt.Errorf("listing packet sockets: %w", err)
	}
	defer conn.Close()
	request := make([]byte, diagReqBytes)
	request[0] = unix.AF_PACKET
	binary.NativeEndian.PutUint32(request[8:], showInfo|showMCList|showRings|showFanout)
	messages, err := diag.Dump(conn, request)
	if err != nil {
		return nil, fmt.Errorf("listing packet sockets: %w", err)
	}
	return messages, nil
}

// GroupInUse reports whether a socket in the caller's network namespace is in the fanout group that s would join.
func GroupInUse(s *Socket) (bool, error) {
	if s.Fanout == nil {
		return false, nil
	}
	messages, err := list()
	return slices.ContainsFunc(messages, func(m netlink.Message) bool {
		t, err := parse(m.Data[min(len(m.Data), diagMsgBytes):])
		return err == nil && t.group != nil && *t.group == uint16(*s.Fanout)
	}), err
}

// ask describes one socket. A list that takes several messages skips a socket if an earlier one is closed meanwhile.
func ask(inode uint32) (t told, err error) {
	const attempts = 10
	for range attempts {
		if t, err = find(inode); !errors.Is(err, fs.ErrNotExist) {
			break
		}
	}
	return t, err
}

func find(inode uint32) (told, error) {
	messages, err := list()
	if err != nil {
		return told{}, err
	}
	for _, m := range messages {
		if len(m.Data) < diagMsgBytes || binary.NativeEndian.Uint32(m.Data[4:]) != inode {
			continue
		}
		t, err := parse(m.Data[diagMsgBytes:])
		if err != nil {
			return t, fmt.Errorf("listing packet sockets: %w", err)
		}
		return t, nil
	}
	return told{}, fmt.Errorf("querying packet socket %d: %w", inode, fs.ErrNotExist)
}

// parse reads the attributes behind a struct packet_diag_msg.
func parse(data []byte) (told, error) {
	var t told
	attributes, err := netlink.NewAttributeDecoder(data)
	if err != nil {
		return t, err
	}
	known := 0
	for attributes.Next() {
		b := attributes.Bytes()
		switch attributes.Type() {
		case diagInfo:
			if len(b) < infoBytes {
				return t, fmt.Errorf("truncated packet socket information of %d bytes", len(b))
			}
			t.copyThreshold = binary.NativeEndian.Uint32(b[infoCopyThresh:])
			known++
		case diagMCList:
			if t.memberships, err = parseMemberships(b); err != nil {
				return t, err
			}
			known++
		case diagRXRing:
			t.receive = &Ring{}
			_, err = binary.Decode(b, binary.NativeEndian, &t.receive.Request)
		case diagTXRing:
			t.transmit = &Ring{}
			_, err = binary.Decode(b, binary.NativeEndian, &t.transmit.Request)
		case diagFanout:
			t.group = new(uint16(attributes.Uint32()))
		}
		if err != nil {
			return t, err
		}
	}
	if err := attributes.Err(); err != nil {
		return t, err
	}
	if known != 2 {
		return t, errors.New("the reply lacks the socket's memberships")
	}
	return t, nil
}

// parseMemberships reads structs packet_diag_mclist.
func parseMemberships(b []byte) (all []Membership, err error) {
	for ; len(b) >= mclistBytes; b = b[mclistBytes:] {
		m := Membership{Count: binary.NativeEndian.Uint32(b[4:]), Type: binary.NativeEndian.Uint16(b[8:])}
		device, err := net.InterfaceByIndex(int(binary.NativeEndian.Uint32(b)))
		if err != nil {
			return nil, fmt.Errorf("a packet socket with a membership on a removed interface %w", inet.ErrUnsupported)
		}
		m.Device = device.Name
		if n := min(int(binary.NativeEndian.Uint16(b[10:])), addressBytes); n > 0 {
			m.Address = append(m.Address, b[12:12+n]...)
		}
		all = append(all, m)
	}
	return all, nil
}
