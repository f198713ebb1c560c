package resource

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/raw"
)

// rawSocket: a raw socket (raw(7)) or one of ping (icmp(7)). It is left as it is at the
// source, with what has come for it and was not read, which is lost when the process goes.
var rawSocket = fileKind{
	check: func(c *Check, f *image.File) {
		err := raw.CanBind(f.Raw, comesAlong(c.Image, f))
		if f.Raw.Ping && errors.Is(err, unix.EACCES) {
			c.Block(migrate.CodeDescriptor, "add the agent's group to net.ipv4.ping_group_range on the destination, or choose another host", "the process has %v, which the destination agent's group is not allowed to create", f.Raw)
			return
		}
		c.mustBind(f.Raw.Local, err)
		c.mustHaveDevices(f.Raw.String(), devicesOf(f.Raw.Devices, f.Raw.Memberships))
	},
	open: func(r *TreeRestore, f *image.File) (int, error) {
		fd, err := raw.Restore(f.Raw, comesAlong(r.Image, f))
		return flagged(f, fd, err)
	},
}

// dumpRaw reads one, by fd, a descriptor of ours.
func dumpRaw(d *ProcessDump, f *image.File, fd int, refuse func(what, hint string)) error {
	if elsewhere, err := d.isElsewhere(fd, "a raw or ping socket", refuse); elsewhere || err != nil {
		return err
	}
	s, err := raw.Look(fd)
	switch {
	case errors.Is(err, inet.ErrUnsupported):
		refuse(err.Error(), "make the program close it before the migration")
		return nil
	case err != nil:
		return fmt.Errorf("reading a raw or ping socket: %w", err)
	}
	f.Kind, f.Raw = image.FileRaw, s
	if d.Inspect {
		return nil
	}
	if f.Unread, err = inet.Unread(fd); err != nil {
		return err
	}
	return sent(fd, 0, s.String())
}

// unread tells what of an image's raw, ping and packet sockets is left behind.
func unread(m *image.Image) (all []string) {
	sockets, bytes := 0, 0
	for i := range m.Files {
		if n := m.Files[i].Unread; n > 0 {
			sockets, bytes = sockets+1, bytes+n
		}
	}
	if sockets > 0 {
		all = append(all, fmt.Sprintf("unread packets on %d raw, ping or packet sockets (%d bytes of memory)", sockets, bytes))
	}
	return all
}

// warnUnread tells that packets of those sockets will be lost.
func (d *TreeDump) warnUnread(m *image.Image) {
	n := len(slices.DeleteFunc(slices.Clone(m.Files), func(f image.File) bool { return f.Raw == nil && f.Packet == nil }))
	if n > 0 {
		d.Warn(migrate.CodeDegraded, "", "%d raw, ping or packet sockets will lose unread packets and packets that arrive during the freeze; IP_ROUTER_ALERT is cleared and PACKET_STATISTICS is reset", n)
	}
}
