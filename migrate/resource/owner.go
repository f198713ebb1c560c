package resource

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/parasite"
)

const (
	ownerGroup    = 2  // F_OWNER_PGRP (include/uapi/asm-generic/fcntl.h)
	getOwnerUsers = 17 // F_GETOWNER_UIDS, likewise
)

// dumpOwner reads who gets signals from a descriptor (fcntl(2), F_GETOWN_EX), and how long what is written is likely to stay,
// which belongs to the file, but is in memory alone.
func (d *ProcessDump) dumpOwner(o *openFile, f *image.File) error {
	if o.info.Flags&unix.O_PATH != 0 {
		return nil
	}
	fd, err := o.borrow()
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if o.st.Mode&unix.S_IFMT == unix.S_IFREG && f.Flags&unix.O_ACCMODE != unix.O_RDONLY {
		if err := fcntlOf(fd, unix.F_GET_RW_HINT, &f.WriteHint); err != nil {
			return fmt.Errorf("reading the write lifetime hint: %w", err)
		}
	}
	owner, err := fileOwner(fd)
	if err != nil {
		return fmt.Errorf("reading its owner: %w", err)
	}
	if owner.ID != 0 {
		d.atLast(func() error { // when it is known who is there, and in which group
			if !d.isThere(&owner) {
				d.Block(migrate.CodeOutsideEnd, "make the program set the owner (F_SETOWN) to a process in the tree", "%v sends signals to %d, which is outside the process tree", o, owner.ID)
			}
			return nil
		})
	}
	if owner.ID != 0 || owner.Signal != 0 {
		f.Owner = &owner
	}
	return nil
}

func fileOwner(fd int) (o image.Owner, err error) {
	var abi ownerABI
	if err := fcntlOf(fd, unix.F_GETOWN_EX, &abi); err != nil {
		return o, err
	}
	o.Type, o.ID = int(abi.typ), int(abi.id)
	if o.ID != 0 {
		var users [2]uint32
		if err := fcntlOf(fd, getOwnerUsers, &users); err != nil {
			return o, err
		}
		o.UID, o.EUID = users[0], users[1]
	}
	o.Signal, err = unix.FcntlInt(uintptr(fd), unix.F_GETSIG, 0)
	return o, err
}

// isThere reports an owner that will be there at the destination, if only as one who has ended.
func (d *TreeDump) isThere(o *image.Owner) bool {
	if o.Type == ownerGroup {
		return slices.ContainsFunc(d.image.Processes, func(p image.Process) bool {
			return p.PGID == o.ID || slices.ContainsFunc(p.Ended, func(e image.Ended) bool { return e.PGID == o.ID })
		})
	}
	return d.hasThread(o.ID) || slices.Contains(d.image.Gone(), o.ID)
}

// setFileOwner says who gets the signals. The kernel sends them in the name of who says so, who may not be allowed to: if
// that was another user, a process that has nothing else to do says it for him.
func setFileOwner(fd int, o *image.Owner) (err error) {
	if _, err := unix.FcntlInt(uintptr(fd), unix.F_SETSIG, o.Signal); err != nil {
		return err
	}
	abi := ownerABI{typ: int32(o.Type), id: int32(o.ID)}
	if o.ID == 0 {
		return nil
	}
	if o.UID == 0 && o.EUID == 0 {
		return fcntlOf(fd, unix.F_SETOWN_EX, &abi)
	}
	tracer := parasite.NewTracer()
	defer func() { err = errors.Join(err, tracer.Close()) }() // which ends it
	ctx := context.Background()
	p, err := tracer.Launch(ctx)
	if err != nil {
		return err
	}
	theirs, err := give(ctx, p, fd)
	if err != nil {
		return err
	}
	b := p.First().Batch(ctx)
	b.Call(unix.SYS_SETRESUID, uintptr(o.UID), uintptr(o.EUID), 0)
	b.Call(unix.SYS_FCNTL, theirs, unix.F_SETOWN_EX, parasite.Struct(b, &abi))
	return b.RunAll(ctx)
}
