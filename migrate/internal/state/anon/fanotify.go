package anon

import (
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// FanotifyFile handles a group of fanotify(7) that is only told what happens. Its marks are made again on the same paths, when the process
// is to run (Arrival.Watch): it would hear of its own making. Events name processes and files of one host, and stay there.
var FanotifyFile = kind.File{
	Dump: func(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) error {
		f.Fanotify = &image.Fanotify{}
		for _, line := range o.Info.Lines {
			if line.Name == "fanotify" && !addFanotify(d.TreeDump, f.Fanotify, line.Value) {
				d.Block(migrate.CodeDescriptor, "make the program remove the mark", "%v (fanotify) watches an object that has no path on this host (%s)", o, line.Value)
			}
		}
		fd, err := o.Duplicate()
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		const restart = "restart the program on the destination instead"
		switch {
		case f.Fanotify.Flags&(unix.FAN_CLASS_CONTENT|unix.FAN_CLASS_PRE_CONTENT) != 0:
			d.Block(migrate.CodeDescriptor, restart, "%v (fanotify) makes file access decisions for this host", o)
		case !d.Readers.Pending.Privileged(fd):
			d.Block(migrate.CodeDescriptor, restart, "%v (fanotify) may have been created without CAP_SYS_ADMIN, and recreating it would give it more privileges", o)
		}
		d.Warn(migrate.CodeDegraded, "", "%v (fanotify) will lose events that remain unread after several freeze attempts or occur during the freeze", o)
		unread, err := unix.IoctlGetInt(fd, unix.TIOCINQ)
		if unread > 0 && !d.Inspect && !d.Last {
			err = fmt.Errorf("it has unread events: %w", kind.ErrTryAgain)
		}
		return err
	},
	Check: func(c *kind.Check, f *image.File) {
		for _, m := range f.Fanotify.Marks {
			mustHaveWatched(c, m.Path, "fanotify")
		}
	},
	Open: func(_ *kind.TreeRestore, f *image.File) (int, error) {
		fd, err := unix.FanotifyInit(f.Fanotify.Flags|unix.FAN_CLOEXEC, f.Fanotify.FileFlags)
		return kind.Flagged(f, fd, err)
	},
}

// addFanotify takes in a line of fdinfo (fs/notify/fdinfo.c), and reports whether it could:
//
//	flags:10 event-flags:8000
//	mnt_id:12 mflags:40 mask:38 ignored_mask:40000003
//	sdev:800013 mflags:0 mask:3b ignored_mask:0
//	ino:4f969 sdev:800013 mflags:0 mask:3b ignored_mask:0 fhandle-bytes:8 fhandle-type:1 f_handle:69f90400c275b5b4
func addFanotify(d *kind.TreeDump, group *image.Fanotify, line string) bool {
	words := hexWords{line: line}
	first, _, _ := strings.Cut(line, ":")
	if first == "flags" {
		group.Flags, group.FileFlags = uint(words.number("flags", 32)), uint(words.number("event-flags", 32))
		return words.err == nil
	}
	m := image.FanotifyMark{Flags: uint(words.number("mflags", 32)), Mask: words.number("mask", 64), Ignored: words.number("ignored_mask", 64)}
	switch first {
	case "ino":
		m.Path = words.file().path()
	case "mnt_id":
		id := int(words.number("mnt_id", 32))
		m.Flags, m.Path = m.Flags|unix.FAN_MARK_MOUNT, findMount(d, func(e *procfs.Mount) bool { return e.ID == id })
	case "sdev":
		device := words.device()
		m.Flags, m.Path = m.Flags|unix.FAN_MARK_FILESYSTEM, findMount(d, func(e *procfs.Mount) bool { return procfs.MountDevice(e) == device })
	}
	if m.Path == "" || words.err != nil {
		return false
	}
	group.Marks = append(group.Marks, m)
	return true
}

// findMount is where the first mount is that is wanted, and is not hidden; empty: there is none.
func findMount(d *kind.TreeDump, wanted func(*procfs.Mount) bool) string {
	mounts, _ := procfs.Process{PID: d.Namespace.PID()}.Mounts() // or there is none
	for _, m := range mounts {
		var st unix.Statx_t
		if wanted(m) && unix.Statx(unix.AT_FDCWD, d.Namespace.Path(m.Mountpoint), 0, unix.STATX_MNT_ID, &st) == nil && int(st.Mnt_id) == m.ID {
			return m.Mountpoint
		}
	}
	return ""
}

// addMark may be repeated.
func addMark(fd, init int, m image.FanotifyMark) error {
	mark := func(flags uint, mask uint64) error {
		if mask == 0 {
			return nil
		}
		return unix.FanotifyMark(fd, flags|unix.FAN_MARK_ADD|unix.FAN_MARK_DONT_FOLLOW, mask, unix.AT_FDCWD, kind.Namespace{Init: init}.Path(m.Path))
	}
	ignoring := m.Flags
	if ignoring&unix.FAN_MARK_IGNORE == 0 {
		ignoring |= unix.FAN_MARK_IGNORED_MASK
	}
	return errors.Join(mark(m.Flags&^unix.FAN_MARK_IGNORE_SURV, m.Mask), mark(ignoring, m.Ignored))
}
