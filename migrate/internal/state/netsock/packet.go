package netsock

import (
	"errors"
	"fmt"
	"net"
	"sync"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/packet"
)

// PacketSocket handles a packet socket (packet(7)). It is left as it is at the source, with what it
// has taken and was not read. At the destination it takes what that host's devices see.
var PacketSocket = kind.File{
	Check: func(c *kind.Check, f *image.File) {
		s := f.Packet
		mustHaveDevices(c, "a packet socket", s.Devices())
		if device, err := net.InterfaceByName(s.Device); err == nil && device.Flags&net.FlagUp == 0 {
			c.Block(migrate.CodeDescriptor, "bring the interface up on the destination, or choose another host", "a packet socket is bound to network interface %s, which is down on the destination", s.Device)
		}
		if used, _ := packet.GroupInUse(s); used { // without the list, joining decides
			c.Block(migrate.CodeAddressTaken, "stop the process that uses it on the destination, or choose another host", "packet fanout group %d is in use on the destination", uint16(*s.Fanout))
		}
	},
	Open: func(_ *kind.TreeRestore, f *image.File) (int, error) {
		fd, err := packet.Restore(f.Packet)
		return kind.Flagged(f, fd, err)
	},
}

// dumpPacket reads one, by fd, a descriptor of ours.
func dumpPacket(d *kind.ProcessDump, f *image.File, fd int, refuse func(what, hint string)) error {
	if elsewhere, err := isElsewhere(d.TreeDump, fd, "a packet socket", refuse); elsewhere || err != nil {
		return err
	}
	s, err := packet.LookAll(fd)
	if err == nil && s.RingBytes() > 0 {
		err = readRings(d, fd, s)
	}
	if err == nil && s.Fanout != nil {
		d.Warn(migrate.CodeRecreated, "", "fanout group %d may distribute packets differently, and its sockets outside the tree stay behind", uint16(*s.Fanout))
	}
	switch {
	case errors.Is(err, inet.ErrUnsupported):
		refuse(err.Error(), "make the program close it before the migration")
		return nil
	case err != nil:
		return fmt.Errorf("reading a packet socket: %w", err)
	}
	f.Kind, f.Packet = image.FilePacket, s
	if !d.Inspect {
		f.Unread, err = inet.Unread(fd)
	}
	return err
}

// ringReader is loaded on first use, because few programs have rings.
var ringReader = sync.OnceValues(packet.NewRingReader)

func readRings(d *kind.ProcessDump, fd int, s *packet.Socket) error {
	reader, err := ringReader()
	if err != nil {
		return fmt.Errorf("a packet socket with a ring, on a kernel without BTF (%w) %w", err, inet.ErrUnsupported)
	}
	d.Warn(migrate.CodeRecreated, "", "packet rings keep their unread packets, but the block numbers of TPACKET_V3 restart, and the destination's loopback device sees filler packets")
	if d.Inspect {
		return nil
	}
	return reader.Read(fd, s)
}
