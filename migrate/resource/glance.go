package resource

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/internal/kstate"
	"github.com/pagurus-project/pagurus/tcprepair"
)

// lookAtOnce fills in those of a process's open files, in the order of their numbers, that are plain connections. There may
// be thousands, and each would be read with a hundred system calls. None is filled in if the kernel does not show them so.
func (d *ProcessDump) lookAtOnce(open []openFile) error {
	if d.readers.Descriptors == nil || d.readers.Sockets == nil {
		return nil
	}
	var failed error
	err := d.readers.Descriptors.Each(d.Proc, func(x *kstate.Descriptor) error {
		for len(open) > 0 && open[0].fd < x.FD {
			open = open[1:]
		}
		if len(open) > 0 && open[0].fd == x.FD {
			failed = d.glance(&open[0], x)
		}
		return failed
	})
	if err != nil && failed == nil {
		return nil // those that are left are asked
	}
	return failed
}

// glance fills one in, if it is a plain connection.
func (d *ProcessDump) glance(o *openFile, x *kstate.Descriptor) error {
	switch s, number, err := d.glanceEarly(x); {
	case err != nil:
		return err
	case s != nil:
		o.connection(x, s)
		o.early = number
		return nil
	}
	if x.TCP == nil || x.Special {
		return nil
	}
	ours, err := d.isOwnNetwork(x.Network)
	if err != nil {
		return err
	}
	g := d.readers.Sockets.Glance(x.TCP, x.UID, x.GID)
	if !ours || g == nil {
		return nil
	}
	if err := d.settings.Complete(g, func() (int, error) { return o.borrow() }); err != nil {
		return fmt.Errorf("descriptor %d (TCP connection between %v and %v): %w", x.FD, g.Socket.Local, g.Socket.Remote, err)
	}
	o.connection(x, g.Socket)
	return nil
}

// connection says that it is one, and all that was seen of it.
func (o *openFile) connection(x *kstate.Descriptor, s *tcprepair.Socket) {
	o.link, o.socket = fmt.Sprintf("socket:[%d]", x.Inode), s
	o.st.Ino, o.st.Mode, o.st.Uid, o.st.Gid = x.Inode, x.Mode, x.UID, x.GID
	o.info = procfs.FDInfo{Flags: x.Flags, Inode: x.Inode}
	if x.CloExec {
		o.info.Flags |= unix.O_CLOEXEC
	}
}
