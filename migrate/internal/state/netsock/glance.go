package netsock

import (
	"fmt"

	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// InspectBatch fills in those of a process's open files, in the order of their numbers, that are plain connections. There may
// be thousands, and each would be read with a hundred system calls. None is filled in if the kernel does not show them so.
func InspectBatch(d *kind.ProcessDump, open []kind.OpenFile) error {
	if d.Readers.Descriptors == nil || d.Readers.Sockets == nil {
		return nil
	}
	var failed error
	err := d.Readers.Descriptors.Each(d.Proc, func(x *kstate.Descriptor) error {
		for len(open) > 0 && open[0].FD < x.FD {
			open = open[1:]
		}
		if len(open) > 0 && open[0].FD == x.FD {
			failed = glance(d, &open[0], x)
		}
		return failed
	})
	if err != nil && failed == nil {
		return nil // those that are left are asked
	}
	return failed
}

// glance fills one in, if it is a plain connection.
func glance(d *kind.ProcessDump, o *kind.OpenFile, x *kstate.Descriptor) error {
	switch s, number, err := glanceEarly(d, x); {
	case err != nil:
		return err
	case s != nil:
		o.Connection(x, s)
		o.Early = number
		return nil
	}
	if x.TCP == nil || x.Special {
		return nil
	}
	ours, err := isOwnNetwork(d.TreeDump, x.Network)
	if err != nil {
		return err
	}
	g := d.Readers.Sockets.Glance(x.TCP, x.UID, x.GID)
	if !ours || g == nil {
		return nil
	}
	if err := optionsOf(d).settings.Complete(g, func() (int, error) { return o.Duplicate() }); err != nil {
		return fmt.Errorf("descriptor %d (TCP connection between %v and %v): %w", x.FD, g.Socket.Local, g.Socket.Remote, err)
	}
	o.Connection(x, g.Socket)
	return nil
}
