package file

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

const (
	OwnerGroup    = 2  // F_OWNER_PGRP (include/uapi/asm-generic/fcntl.h)
	getOwnerUsers = 17 // F_GETOWNER_UIDS, likewise
)

// DumpOwner reads who gets signals from a descriptor (fcntl(2), F_GETOWN_EX), and how long what is written is likely to stay,
// which belongs to the file, but is in memory alone.
func DumpOwner(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) error {
	if o.Info.Flags&unix.O_PATH != 0 {
		return nil
	}
	if o.Facts != nil && o.Facts.Plain {
		if o.Stat.Mode&unix.S_IFMT == unix.S_IFREG && f.Flags&unix.O_ACCMODE != unix.O_RDONLY {
			f.WriteHint = o.Facts.WriteHint
		}
		return nil
	}
	fd, err := o.Duplicate()
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if o.Stat.Mode&unix.S_IFMT == unix.S_IFREG && f.Flags&unix.O_ACCMODE != unix.O_RDONLY {
		if err := kind.FcntlOf(fd, unix.F_GET_RW_HINT, &f.WriteHint); err != nil {
			return fmt.Errorf("reading the write lifetime hint: %w", err)
		}
	}
	owner, err := FileOwner(fd)
	if err != nil {
		return fmt.Errorf("reading its owner: %w", err)
	}
	if owner.ID != 0 {
		d.AtLast(func() error { // when it is known who is there, and in which group
			if !IsThere(d.TreeDump, &owner) {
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

func FileOwner(fd int) (o image.Owner, err error) {
	var abi kind.OwnerABI
	if err := kind.FcntlOf(fd, unix.F_GETOWN_EX, &abi); err != nil {
		return o, err
	}
	o.Type, o.ID = int(abi.Type), int(abi.ID)
	if o.ID != 0 {
		var users [2]uint32
		if err := kind.FcntlOf(fd, getOwnerUsers, &users); err != nil {
			return o, err
		}
		o.UID, o.EUID = users[0], users[1]
	}
	o.Signal, err = unix.FcntlInt(uintptr(fd), unix.F_GETSIG, 0)
	return o, err
}

// IsThere reports an owner that will be there at the destination, if only as one who has ended.
func IsThere(d *kind.TreeDump, o *image.Owner) bool {
	if o.Type == OwnerGroup {
		return slices.ContainsFunc(d.Image.Processes, func(p image.Process) bool {
			return p.PGID == o.ID || slices.ContainsFunc(p.Ended, func(e image.Ended) bool { return e.PGID == o.ID })
		})
	}
	return d.HasThread(o.ID) || slices.Contains(d.Image.Gone(), o.ID)
}

// SetFileOwner says who gets the signals. The kernel sends them in the name of who says so, who may not be allowed to: if
// that was another user, a process that has nothing else to do says it for him.
func SetFileOwner(fd int, o *image.Owner) (err error) {
	if _, err := unix.FcntlInt(uintptr(fd), unix.F_SETSIG, o.Signal); err != nil {
		return err
	}
	abi := kind.OwnerABI{Type: int32(o.Type), ID: int32(o.ID)}
	if o.ID == 0 {
		return nil
	}
	if o.UID == 0 && o.EUID == 0 {
		return kind.FcntlOf(fd, unix.F_SETOWN_EX, &abi)
	}
	tracer := parasite.NewTracer()
	defer func() { err = errors.Join(err, tracer.Close()) }() // which ends it
	ctx := context.Background()
	p, err := tracer.Launch(ctx)
	if err != nil {
		return err
	}
	theirs, err := kind.Give(ctx, p, fd)
	if err != nil {
		return err
	}
	b := p.First().Batch(ctx)
	b.Call(unix.SYS_SETRESUID, uintptr(o.UID), uintptr(o.EUID), 0)
	b.Call(unix.SYS_FCNTL, theirs, unix.F_SETOWN_EX, parasite.Struct(b, &abi))
	return b.RunAll(ctx)
}
