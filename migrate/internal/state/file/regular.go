package file

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
)

// RegularFile handles files and directories that the destination opens by the same
// path, O_PATH descriptors among them.
var RegularFile = kind.File{
	Dump: func(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) error {
		link := o.Path()
		fsType, err := o.FileSystem()
		if err != nil {
			return err
		}
		regular, linked := o.Stat.Mode&unix.S_IFMT == unix.S_IFREG, o.Stat.Mode&unix.S_IFMT == unix.S_IFLNK
		switch {
		case fsType == unix.NSFS_MAGIC:
			return ns.DumpNamespace(d, o, f)
		case kind.IsKernelFile(fsType) && (f.Kind == image.FileRegular || fsType == unix.PROC_SUPER_MAGIC && !linked):
			return dumpKernelFile(d, o, f, fsType)
		case fsType == unix.SECRETMEM_MAGIC, fsType == unix.HUGETLBFS_MAGIC && regular && IsNamed(o.Link), o.Link == "/" && !kind.IsMounted(d.Namespace.PID(), o.Info.MountID):
			d.PassOver(o, f)
			return nil
		}
		f.Removed, f.Path = RemovedDirectory(NameOf(d.TreeDump, o.Link, &o.Stat), &o.Stat)
		if linked {
			if f.Removed, f.Path, err = removedLink(o); err != nil {
				return err
			}
		}
		if f.Path != o.Link && regular { // it has a name by now
			f.Flags &^= unix.O_TMPFILE
		}
		writes := f.Flags&unix.O_ACCMODE != unix.O_RDONLY
		switch _, others := LogHolder(d.TreeDump, o); {
		case f.Kind == image.FileRegular && isLog(o.Link, f.Flags):
			f.Kind = image.FileLog
			return nil
		case regular && !others:
			index, ok, err := Crossing(d.TreeDump, link, f.Path, &o.Stat, writes, false)
			if err != nil {
				return err
			}
			f.Carried = ok && ObjectsOf(d).Objects[index].Kind == image.ObjectCarried && IsNamed(f.Path)
			if ok && !f.Carried {
				f.Kind, f.Object = image.FileObject, index
				return noteReopened(d, o, f)
			}
		}
		if f.Kind == image.FileDirectory && f.Owner != nil && f.Owner.ID != 0 { // for what else would it have one?
			d.Block(migrate.CodeDescriptor, "make the program close it before the migration", "%v (%s) is watched with dnotify (F_NOTIFY)", o, o.Link)
		}
		if f.Removed != nil {
			return nil
		}
		if o.Stat.Mode&unix.S_IFMT == unix.S_IFDIR || linked {
			Need(d.TreeDump, o.Link)
		}
		if f.Kind == image.FilePath && linked {
			f.Flags |= unix.O_NOFOLLOW
		}
		if reachable := o.AtLink && f.Path == o.Link || Reachable(d.TreeDump, f.Path, &o.Stat); !reachable && f.Flags&unix.O_NOFOLLOW == 0 {
			d.Block(migrate.CodeFileGone, "make the program close it, or restore the file", "%v: %s was removed, renamed, replaced or is hidden by a mount", o, o.Link)
		}
		f.Identity, err = Identity(d.TreeDump, link, f.Path, &o.Stat, writes, false)
		return err
	},
	Check: func(c *kind.Check, f *image.File) {
		if f.Removed != nil {
			CheckRemoved(c, f.Path)
			return
		}
		CheckIdentity(c, f)
		if f.WriteLease {
			checkWriteLease(c, f)
		}
		if f.Kind == image.FileDirectory && f.Position > 0 {
			if own, err := ownIdentity(c, f); Lacks(c, f.Path) || err == nil && !sharesFile(c, f, own) {
				c.Warn(migrate.CodeDegraded, "", "directory %s is being read: the process may skip or repeat entries on the destination", f.Path)
			}
		}
	},
	Open: func(r *kind.TreeRestore, f *image.File) (int, error) {
		if f.Removed == nil {
			fd, err := OpenNamed(r, f, f.Flags)
			return goOn(fd, err, f)
		}
		removed, err := RecreateDirectory(r, f.Path, f.Removed)
		if err != nil {
			return 0, err
		}
		if f.Removed.Target != "" { // a link cannot be opened again with O_NOFOLLOW
			return unix.FcntlInt(uintptr(removed), unix.F_DUPFD_CLOEXEC, 0)
		}
		fd, err := unix.Open(kind.DescriptorPath(removed)+"/.", f.Flags|unix.O_CLOEXEC, 0) // no link, which O_NOFOLLOW would not follow
		return goOn(fd, err, f)
	},
}

// OpenPlainFiles opens in parallel the regular files that need nothing but their path. RegularFile opens the others.
func OpenPlainFiles(r *kind.TreeRestore) error {
	var plain []image.Index
	listed := make([]bool, len(r.Image.Files))
	kind.EachPlace(r.Image, func(index image.Index, h kind.HeldFile) {
		if h.Kind != image.FileRegular || listed[index] || h.Removed != nil || h.Owner != nil || len(h.Locks) > 0 || r.Rights != nil {
			return
		}
		if _, open := r.Files[index]; !open && !stage.StagedOf(r).Stage.Has(h.Path) {
			plain, listed[index] = append(plain, index), true
		}
	})
	var mu sync.Mutex
	held := kind.HeldPathsOf(r.Prestaged)
	return kind.InParallel(len(plain), func(i int) error {
		f := &r.Image.Files[plain[i]]
		n := r.NamespaceOf(f)
		fd, err := held.Open(r.Seen, n, f)
		if err == nil {
			fd, err = ns.InTheirMounts(n, r.Rights, fd, f.Flags)
		}
		if fd, err = goOn(fd, err, f); err != nil {
			return fmt.Errorf("opening %s %s: %w", f.Kind, f.Path, err)
		}
		mu.Lock()
		defer mu.Unlock()
		r.Files[plain[i]] = fd
		return r.Context().Err()
	})
}

// StagedPaths prepares OpenPlainFiles during pre-copy.
var StagedPaths = kind.Prestage{Prepare: func(_ context.Context, r *kind.TreeRestore) error {
	room := kind.OwnHardLimit(unix.RLIMIT_NOFILE) / 8
	kind.EachFile(r.Image, func(h kind.HeldFile) {
		if h.Kind == image.FileRegular && h.Removed == nil && !h.Carried && room > 0 && !r.Namespace.Several && !r.Prestaged.NoFastPath {
			kind.HeldPathsOf(r.Prestaged).Hold(r.Seen, r.Namespace, h.File)
			room--
		}
	})
	return nil
}}

// OpenNamed opens what this host has at the path of a file, or will have.
func OpenNamed(r *kind.TreeRestore, f *image.File, flags int) (int, error) {
	return OpenNamedIn(r, r.NamespaceOf(f), f, flags)
}

// OpenNamedIn is OpenNamed for a file that no descriptor holds.
func OpenNamedIn(r *kind.TreeRestore, n kind.Namespace, f *image.File, flags int) (fd int, err error) {
	if stage.StagedOf(r).Stage.Has(f.Path) {
		fd, err = stage.StagedOf(r).Stage.Open(f.Path, flags)
	} else {
		fd, err = r.Seen.OpenFor(n.Member, f, flags)
	}
	if err != nil {
		return -1, err
	}
	return ns.InTheirMounts(n, r.Rights, fd, flags)
}

// goOn has a file that was opened go on where it was.
func goOn(fd int, err error, f *image.File) (int, error) {
	if err != nil || f.Flags&unix.O_PATH != 0 {
		return fd, err
	}
	if f.Position != 0 || f.Kind != image.FileRegular {
		if _, err := unix.Seek(fd, f.Position, unix.SEEK_SET); err != nil {
			return 0, errors.Join(fmt.Errorf("seeking to %d: %w", f.Position, err), unix.Close(fd))
		}
	}
	if f.WriteHint != 0 {
		if err := kind.FcntlOf(fd, unix.F_SET_RW_HINT, &f.WriteHint); err != nil {
			return 0, errors.Join(fmt.Errorf("setting the write lifetime hint: %w", err), unix.Close(fd))
		}
	}
	return fd, nil
}

// ObjectFile handles descriptors of memfds and deleted files.
var ObjectFile = kind.File{
	Dump: nil, // found out by RegularFile
	Open: func(r *kind.TreeRestore, f *image.File) (int, error) {
		fd, err := openObject(r, f)
		return goOn(fd, err, f)
	},
}

// plainDevices are the character devices without state, which are the same on
// every host (Documentation/admin-guide/devices.txt): null, zero, full, random
// and urandom.
var plainDevices = map[uint64]bool{
	unix.Mkdev(1, 3): true, unix.Mkdev(1, 5): true, unix.Mkdev(1, 7): true, unix.Mkdev(1, 8): true, unix.Mkdev(1, 9): true,
}

// DeviceFile handles such a device.
var DeviceFile = kind.File{
	Dump: func(_ *kind.ProcessDump, o *kind.OpenFile, f *image.File) error {
		f.Path = o.Link
		return nil
	},
	Check: func(c *kind.Check, f *image.File) {
		if fd, err := openPlainDevice(f.Path, unix.O_PATH); err != nil {
			c.Block(migrate.CodeFileMissing, "create the device on the destination", "device %s does not exist on the destination", f.Path)
		} else {
			unix.Close(fd)
		}
	},
	Open: func(r *kind.TreeRestore, f *image.File) (int, error) {
		if r.Namespace.Managed() {
			return openPlainDevice(r.NamespaceOf(f).Path(f.Path), f.Flags)
		}
		return openPlainDevice(f.Path, f.Flags)
	},
}

// openPlainDevice opens one, and no other.
func openPlainDevice(path string, flags int) (int, error) {
	fd, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC|flags&kind.PathFlags, 0)
	if err != nil {
		return -1, err
	}
	var st unix.Stat_t
	if err = unix.Fstat(fd, &st); err == nil && (st.Mode&unix.S_IFMT != unix.S_IFCHR || !plainDevices[st.Rdev]) {
		err = unix.ENODEV
	}
	if err != nil {
		unix.Close(fd)
		return -1, err
	}
	return kind.Reopen(fd, flags)
}

// MatchDevice matches the stateless devices that every host has.
func MatchDevice(o *kind.OpenFile) bool { return o.HasType(unix.S_IFCHR) && plainDevices[o.Stat.Rdev] }
