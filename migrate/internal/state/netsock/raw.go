package netsock

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/raw"
)

// RawSocket handles a raw socket (raw(7)) or one of ping (icmp(7)). It is left as it is at the
// source, with what has come for it and was not read, which is lost when the process goes.
var RawSocket = kind.File{
	Check: func(c *kind.Check, f *image.File) {
		if c.Image.TunDevice(boundTo(f.Raw.Options)) != nil {
			return
		}
		err := raw.CanBind(f.Raw, bindsFreely(c.Image, f))
		if f.Raw.Ping && errors.Is(err, unix.EACCES) {
			c.Block(migrate.CodeDescriptor, "add the agent's group to net.ipv4.ping_group_range on the destination, or choose another host", "the process has %v, which the destination agent's group is not allowed to create", f.Raw)
			return
		}
		mustBind(c, f.Raw.Local, err)
		mustHaveDevices(c, f.Raw.String(), devicesOf(f.Raw.Devices, f.Raw.Memberships))
	},
	Open: func(r *kind.TreeRestore, f *image.File) (int, error) {
		fd, err := raw.Restore(f.Raw, bindsFreely(r.Image, f))
		return kind.Flagged(f, fd, err)
	},
}

// dumpRaw reads one, by fd, a descriptor of ours.
func dumpRaw(d *kind.ProcessDump, f *image.File, fd int, refuse func(what, hint string)) error {
	if elsewhere, err := isElsewhere(d.TreeDump, fd, "a raw or ping socket", refuse); elsewhere || err != nil {
		return err
	}
	s, err := raw.Look(fd)
	if err == nil {
		err = d.Readers.Hidden.CompleteDatagram(fd, s.IPv6, &s.Shutdown, &s.Devices)
	}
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

// Unread tells what of an image's raw, ping and packet sockets is left behind.
func Unread(m *image.Image) (all []string) {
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
func warnUnread(d *kind.TreeDump, m *image.Image) {
	n := len(slices.DeleteFunc(slices.Clone(m.Files), func(f image.File) bool { return f.Raw == nil && f.Packet == nil }))
	if n > 0 {
		d.Warn(migrate.CodeDegraded, "", "%d raw, ping or packet sockets will lose unread packets and packets that arrive during the freeze; router alert options that the kernel does not report are cleared, and PACKET_STATISTICS is reset", n)
	}
}
