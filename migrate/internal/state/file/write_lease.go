package file

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/lease"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// Any open(2) of a file breaks its write lease, and the lease can be taken only while no other description of the file exists:
//
//   - The source agent reads the file through the holder's own description, and carries it only in the freeze.
//   - The source releases the lease with its locks, so that the destination can open a shared file.
//   - The skeleton takes the lease if it can. A carried file is still open in the agent, which takes the lease at the commit.
//     If the hosts share a kernel, the agent has to retry until the source's copy has exited.

// dumpWriteLease reports the cases in which the destination would need a second description.
func dumpWriteLease(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) {
	refuse := func(why string) {
		d.Block(migrate.CodeDescriptor, lease.Hint, "%v, %s, holds a write lease, %s", o, o.Link, why)
	}
	mapped := func(other image.File) bool {
		return other.Identity != nil && other.Identity.Mapped && other.Identity.Device == o.Stat.Dev && other.Identity.Inode == o.Stat.Ino
	}
	switch {
	case d.Checkpoint:
		refuse("which a restored copy would break")
	case o.In != nil, f.Kind != image.FileRegular:
		refuse("which migrates only on a named file that a process has open")
	case slices.ContainsFunc(d.Image.Files, mapped):
		refuse("which mapping the file on the destination would break")
	}
	f.WriteLease = true
}

// checkWriteLease reports a lease that cannot migrate, or that the process will not take itself.
func checkWriteLease(c *kind.Check, f *image.File) {
	if c.Storage.Mirrors(f.Path) {
		c.Block(migrate.CodeDescriptor, lease.Hint, "%s is in a carried directory and has a write lease, which copying it would break", f.Path)
	} else if own, err := ownIdentity(c, f); err == nil && c.Source.BootID == c.Host.BootID && sharesFile(c, f, own) {
		c.Warn(migrate.CodeDegraded, "no action needed unless the program releases the lease in that moment",
			"the write lease on %s is missing until the source's copy has exited, because both hosts share a kernel; /proc/locks will show another owner", f.Path)
	} else if Lacks(c, f.Path) {
		c.Warn(migrate.CodeRecreated, "", "%s has a write lease, so it is copied during the freeze; /proc/locks will show another owner", f.Path)
	}
}

// borrowLeased duplicates the description through which the tree holds a write lease, if cause says that the lease kept a file
// from being opened. Otherwise it returns cause. The caller must not change the file position.
func borrowLeased(d *kind.TreeDump, st *unix.Stat_t, cause error) (*os.File, error) {
	if _, held := errors.AsType[*lease.HeldError](cause); !held {
		return nil, cause
	}
	for _, pid := range d.PIDs {
		p := procfs.Process{PID: pid}
		links, _ := p.FDLinks() // it may have exited
		for _, l := range links {
			if !IsNamed(l.Target) || !(kind.Holder{PID: pid, FD: l.FD}).Holds(st) {
				continue
			}
			info, err := p.FDInfo(l.FD)
			if err != nil || !breaksLease(&info) || info.Flags&unix.O_ACCMODE == unix.O_WRONLY || info.Flags&unix.O_DIRECT != 0 {
				continue
			}
			if fd, ok := duplicateSame(kind.Place{PID: pid, FD: l.FD}, kind.IDOf(st)); ok {
				return os.NewFile(uintptr(fd), l.Target), nil
			}
		}
	}
	return nil, cause
}

// duplicateSame duplicates a descriptor of a running process if it still refers to a file.
func duplicateSame(at kind.Place, file kind.FileID) (fd int, ok bool) {
	fd, err := at.Duplicate()
	if err != nil {
		return -1, false
	}
	var st unix.Stat_t
	if unix.Fstat(fd, &st) != nil || kind.IDOf(&st) != file {
		unix.Close(fd)
		return -1, false
	}
	return fd, true
}

// digestOf is [kind.Digests.Of], also for a file on which the tree holds a write lease.
func digestOf(ctx context.Context, d *kind.TreeDump, path string, st *unix.Stat_t) ([]byte, error) {
	sum, err := d.Digests.Of(ctx, path, st)
	if err == nil {
		return sum, nil
	}
	file, err := borrowLeased(d, st, err)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return d.Digests.OfOpen(ctx, file, st)
}

func hasWriteLease(f *image.File) bool { return slices.ContainsFunc(f.Locks, isWriteLease) }

// setWriteLeases releases or retakes those of a stopped source.
func setWriteLeases(ctx context.Context, m *image.Image, stopped []*parasite.Process, release bool) (errs []error) {
	for _, h := range kind.HeldFiles(m, hasWriteLease) {
		holder := stopped[slices.IndexFunc(m.Processes, func(p image.Process) bool { return p.PID == h.PID })]
		if err := setWriteLease(ctx, h, holder, release); err != nil {
			errs = append(errs, &LockError{image.Lock{Kind: image.LockLease, Write: true}, h.Path, err})
		}
	}
	return errs
}

func setWriteLease(ctx context.Context, h kind.HeldFile, holder *parasite.Process, release bool) error {
	own, err := h.Duplicate()
	if err != nil {
		return err
	}
	defer unix.Close(own)
	if release {
		_, err := unix.FcntlInt(uintptr(own), unix.F_SETLEASE, unix.F_UNLCK)
		return err
	}
	if h.Owner != nil { // releasing has cleared it
		if err := SetFileOwner(own, h.Owner); err != nil {
			return err
		}
	}
	_, err = holder.First().Syscall(ctx, unix.SYS_FCNTL, uintptr(h.FD), unix.F_SETLEASE, unix.F_WRLCK)
	if errors.Is(err, unix.EACCES) { // it has dropped its privileges since
		return takeWriteLease(own, h.FD)
	}
	return err
}

// takeWriteLease takes a lease on behalf of the process that has the description as number.
func takeWriteLease(own, number int) (err error) {
	before, err := FileOwner(own)
	if err != nil {
		return err
	}
	if _, err = unix.FcntlInt(uintptr(own), unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		return err
	}
	if before.ID == 0 { // or the agent would get the signal
		return kind.FcntlOf(own, unix.F_SETOWN_EX, &kind.OwnerABI{})
	}
	if before.Signal == 0 {
		return nil
	}
	// With F_SETSIG, the signal reports the descriptor number that the last F_SETLEASE was called with.
	tracer := parasite.NewTracer()
	defer func() { err = errors.Join(err, tracer.Close()) }() // which ends the process
	ctx := context.Background()
	p, err := tracer.Launch(ctx)
	if err != nil {
		return err
	}
	theirs, err := kind.Give(ctx, p, own)
	if err != nil {
		return err
	}
	limit := kind.OwnHardLimit(unix.RLIMIT_NOFILE)
	b := p.First().Batch(ctx)
	b.Call(unix.SYS_PRLIMIT64, 0, unix.RLIMIT_NOFILE, parasite.Struct(b, &kind.LimitABI{Soft: limit, Hard: limit}), 0)
	b.Call(unix.SYS_DUP2, theirs, uintptr(number))
	b.Call(unix.SYS_FCNTL, uintptr(number), unix.F_SETLEASE, unix.F_WRLCK)
	return b.RunAll(ctx)
}

// A WriteLease is one that the skeleton may not have been able to take.
type WriteLease struct {
	Place kind.Place
	Path  []byte
}

// WriteLeases lists those of an image.
func WriteLeases(m *image.Image) (all []WriteLease) {
	for _, h := range kind.HeldFiles(m, hasWriteLease) {
		all = append(all, WriteLease{h.Place, []byte(h.Path)})
	}
	return all
}

// TakeWriteLeases takes the missing ones and returns the failures. It may be repeated. If a file is still open elsewhere, it
// goes on trying in the background.
func TakeWriteLeases(all []WriteLease) (lost []error) {
	for _, l := range all {
		var st unix.Stat_t
		err := unix.Stat(procfs.Process{PID: l.Place.PID}.Path(fmt.Sprint("fd/", l.Place.FD)), &st)
		if err == nil {
			err = l.take(kind.IDOf(&st))
		}
		if errors.Is(err, unix.EAGAIN) {
			go l.await(kind.IDOf(&st))
		} else if err != nil {
			lost = append(lost, fmt.Errorf("the write lease on %s: %w", l.Path, err))
		}
	}
	return lost
}

// take succeeds if the program has closed the file.
func (l WriteLease) take(file kind.FileID) error {
	own, open := duplicateSame(l.Place, file)
	if !open {
		return nil
	}
	defer unix.Close(own)
	if held, err := unix.FcntlInt(uintptr(own), unix.F_GETLEASE, 0); err != nil || held != unix.F_UNLCK {
		return err
	}
	return takeWriteLease(own, l.Place.FD)
}

// await takes the lease once the source's copy has closed the file. If another process has opened the file meanwhile, the
// program gets the signal that the kernel would have sent.
func (l WriteLease) await(file kind.FileID) {
	const timeout, interval = 30 * time.Second, time.Millisecond
	err := l.take(file)
	for began := time.Now(); errors.Is(err, unix.EAGAIN) && time.Since(began) < timeout; err = l.take(file) {
		time.Sleep(interval) //nolint:forbidigo // the kernel has no event for the last close of a file
	}
	if err == nil {
		return
	}
	if own, open := duplicateSame(l.Place, file); open {
		defer unix.Close(own)
		if owner, err := FileOwner(own); err == nil && owner.ID != 0 {
			signalBreak(&owner, l.Place.FD)
		}
	}
}

func signalBreak(owner *image.Owner, number int) {
	signal, to := cmp.Or(unix.Signal(owner.Signal), unix.SIGIO), owner.ID
	if owner.Type == OwnerGroup {
		_ = unix.Kill(-to, signal) // the group may be empty
		return
	}
	const sigioCode, bandAt, fdAt = -5, 16, 24 // SI_SIGIO; of the _sigpoll member of siginfo_t
	var info [128]byte
	code := int32(sigioCode)
	binary.NativeEndian.PutUint32(info[0:], uint32(signal))
	binary.NativeEndian.PutUint32(info[8:], uint32(code))
	binary.NativeEndian.PutUint64(info[bandAt:], unix.POLLIN)
	binary.NativeEndian.PutUint32(info[fdAt:], uint32(number))
	_ = kind.QueueSignal(to, signal, &info) // the process may have exited
}
