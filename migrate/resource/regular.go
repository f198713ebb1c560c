package resource

import (
	"cmp"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// regularFile: files and directories that the destination opens by the same
// path, O_PATH descriptors among them.
var regularFile = fileKind{
	dump: func(d *ProcessDump, o *openFile, f *image.File) error {
		link := o.path()
		var fs unix.Statfs_t
		if err := unix.Statfs(link, &fs); err != nil {
			return fmt.Errorf("reading its file system: %w", err)
		}
		regular, linked := o.st.Mode&unix.S_IFMT == unix.S_IFREG, o.st.Mode&unix.S_IFMT == unix.S_IFLNK
		switch {
		case fs.Type == unix.NSFS_MAGIC:
			return d.dumpNamespace(o, f)
		case isKernelFile(fs.Type) && (f.Kind == image.FileRegular || fs.Type == unix.PROC_SUPER_MAGIC && !linked):
			return d.dumpKernelFile(o, f, fs.Type)
		case fs.Type == unix.SECRETMEM_MAGIC, fs.Type == unix.HUGETLBFS_MAGIC && regular && isNamed(o.link), o.link == "/" && !isMounted(cmp.Or(d.init, os.Getpid()), o.info.MountID):
			d.passOver(o, f)
			return nil
		case regular && fs.Type == mqueueMagic:
			return d.dumpPosixQueue(o, f)
		}
		f.Removed, f.Path = removedDirectory(d.nameOf(o.link, &o.st), &o.st)
		if f.Path != o.link && regular { // it has a name by now
			f.Flags &^= unix.O_TMPFILE
		}
		writes := f.Flags&unix.O_ACCMODE != unix.O_RDONLY
		switch _, others := d.logHolder(o); {
		case f.Kind == image.FileRegular && isLog(o.link, f.Flags):
			f.Kind = image.FileLog
			return nil
		case regular && !others:
			index, ok, err := d.crossing(link, f.Path, &o.st, writes, false)
			if err != nil {
				return err
			}
			f.Carried = ok && d.objects[index].Kind == image.ObjectCarried && isNamed(f.Path)
			if ok && !f.Carried {
				f.Kind, f.Object = image.FileObject, index
				return nil
			}
		}
		if f.Kind == image.FileDirectory && f.Owner != nil && f.Owner.ID != 0 { // for what else would it have one?
			d.Block(migrate.CodeDescriptor, "make the program close it before the migration", "%v (%s) is watched with dnotify (F_NOTIFY)", o, o.link)
		}
		if f.Removed != nil {
			return nil
		}
		if o.st.Mode&unix.S_IFMT == unix.S_IFDIR || linked {
			d.need(o.link)
		}
		if f.Kind == image.FilePath && linked {
			f.Flags |= unix.O_NOFOLLOW
		}
		if !d.reachable(f.Path, &o.st) && f.Flags&unix.O_NOFOLLOW == 0 {
			d.Block(migrate.CodeFileGone, "make the program close it, or restore the file", "%v: %s was removed, renamed, replaced or is hidden by a mount", o, o.link)
		}
		var err error
		f.Identity, err = d.identity(link, f.Path, &o.st, writes, false)
		if err == nil && f.Carried && f.Identity.ByNumber { // it may have been opened since preflight
			d.refuseSQLite(d.AllowDegraded, f.Path)
		}
		return err
	},
	check: func(c *Check, f *image.File) {
		if f.Removed != nil {
			return
		}
		checkIdentity(c, f)
		if f.Kind == image.FileDirectory && f.Position > 0 {
			if own, err := c.ownIdentity(f); c.Lacks(f.Path) || err == nil && !c.sharesFile(f, own) {
				c.Warn(migrate.CodeDegraded, "", "directory %s is being read: the process may skip or repeat entries on the destination", f.Path)
			}
		}
	},
	open: func(r *TreeRestore, f *image.File) (int, error) {
		if f.Removed == nil {
			fd, err := r.openNamed(f, f.Flags)
			return goOn(fd, err, f)
		}
		removed, err := r.removedDirectory(f.Path, f.Removed)
		if err != nil {
			return 0, err
		}
		fd, err := unix.Open(descriptorPath(removed)+"/.", f.Flags|unix.O_CLOEXEC, 0) // no link, which O_NOFOLLOW would not follow
		return goOn(fd, err, f)
	},
}

// openNamed opens what this host has at the path of a file, or will have.
func (r *TreeRestore) openNamed(f *image.File, flags int) (fd int, err error) {
	if r.Stage.Has(f.Path) {
		fd, err = r.Stage.Open(f.Path, flags)
	} else {
		fd, err = r.Seen.Open(f, flags)
	}
	if err != nil {
		return -1, err
	}
	return r.inTheirMounts(fd, flags)
}

// goOn has a file that was opened go on where it was.
func goOn(fd int, err error, f *image.File) (int, error) {
	if err != nil || f.Flags&unix.O_PATH != 0 {
		return fd, err
	}
	if _, err := unix.Seek(fd, f.Position, unix.SEEK_SET); err != nil {
		return 0, errors.Join(fmt.Errorf("seeking to %d: %w", f.Position, err), unix.Close(fd))
	}
	if f.WriteHint != 0 {
		if err := fcntlOf(fd, unix.F_SET_RW_HINT, &f.WriteHint); err != nil {
			return 0, errors.Join(fmt.Errorf("setting the write lifetime hint: %w", err), unix.Close(fd))
		}
	}
	return fd, nil
}

// objectFile: descriptors of memfds and deleted files.
var objectFile = fileKind{
	dump: nil, // found out by regularFile
	open: func(r *TreeRestore, f *image.File) (int, error) {
		// A description of its own, with its own position.
		fd, err := unix.Open(descriptorPath(int(r.objects[f.Object].Fd())), f.Flags&^(unix.O_TMPFILE|unix.O_NOFOLLOW)|unix.O_CLOEXEC, 0)
		return goOn(fd, err, f)
	},
}

// plainDevices are the character devices without state, which are the same on
// every host (Documentation/admin-guide/devices.txt): null, zero, full, random
// and urandom.
var plainDevices = map[uint64]bool{
	unix.Mkdev(1, 3): true, unix.Mkdev(1, 5): true, unix.Mkdev(1, 7): true, unix.Mkdev(1, 8): true, unix.Mkdev(1, 9): true,
}

// deviceFile: such a device.
var deviceFile = fileKind{
	dump: func(_ *ProcessDump, o *openFile, f *image.File) error {
		f.Path = o.link
		return nil
	},
	check: func(c *Check, f *image.File) {
		if fd, err := openPlainDevice(f.Path, unix.O_PATH); err != nil {
			c.Block(migrate.CodeFileMissing, "create the device on the destination", "device %s does not exist on the destination", f.Path)
		} else {
			unix.Close(fd)
		}
	},
	open: func(_ *TreeRestore, f *image.File) (int, error) { return openPlainDevice(f.Path, f.Flags) },
}

// openPlainDevice opens one, and no other.
func openPlainDevice(path string, flags int) (int, error) {
	fd, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC|flags&pathFlags, 0)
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
	return reopen(fd, flags)
}
