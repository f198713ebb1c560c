package resource

import (
	"errors"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/sharedfs"
)

// mayBeShared reports whether a path that exists on both hosts has to be treated
// as one file, which must never be replaced. dir is where to probe.
func (c *Check) mayBeShared(dir string, theirs, own *image.Identity) bool {
	if sameFile(&c.Source, &c.Host, theirs, own) {
		return true
	}
	if sharedfs.IsLocal(theirs.FSType) && sharedfs.IsLocal(own.FSType) {
		return false
	}
	once := func(to *[]migrate.Finding, f migrate.Finding) {
		if !slices.Contains(*to, f) {
			*to = append(*to, f)
		}
	}
	switch c.Storage.Proofs.Verdict(dir, sharedfs.Devices{Source: theirs.Device, Destination: own.Device}) {
	case sharedfs.Separate:
		return false
	case sharedfs.Pending:
		once(&c.Warnings, migrate.Findingf(migrate.CodeFileUnread, "no action needed", "%s may be on shared storage; the migration tests that with a temporary file before it copies anything", dir))
	case sharedfs.Unknown:
		once(&c.Blockers, migrate.Findingf(migrate.CodeFileNotShared, "let the process's user create files there, run the same release on both hosts, and try again", "cannot test whether both hosts share %s", dir))
	}
	return true
}

// sharesFile is mayBeShared for an open file. Content decides for one that is only read, unless it could be overwritten.
func (c *Check) sharesFile(f *image.File, own *image.Identity) bool {
	id := f.Identity
	equal := id.Bytes == own.Bytes && len(id.Digest) > 0 && string(id.Digest) == string(own.Digest)
	if id.Written || c.Carry == migrate.CarryOverwrite && id.Mode&unix.S_IFMT == unix.S_IFREG && !equal {
		return c.mayBeShared(filepath.Dir(f.Path), id, own)
	}
	return sameFile(&c.Source, &c.Host, id, own) || c.Storage.Proofs.Proved(sharedfs.Devices{Source: id.Device, Destination: own.Device})
}

func (c *Check) sharesTree(tree *image.Tree) bool {
	theirs := &image.Identity{Device: tree.Device, Inode: tree.Inode, FSType: tree.FSType, Mode: unix.S_IFDIR}
	own, err := c.ownIdentity(&image.File{Path: tree.Path, Identity: theirs})
	return err == nil && c.mayBeShared(tree.Path, theirs, own)
}

// wantProbe has a directory probed in which the tree may open files after preflight.
func (c *Check) wantProbe(dir string) {
	var fs unix.Statfs_t
	if unix.Statfs(dir, &fs) == nil && !sharedfs.IsLocal(fs.Type) && fs.Type != unix.NFS_SUPER_MAGIC { // NFS has stable handles
		c.Storage.Proofs.Want(dir)
	}
}

// ActAs has files on shared storage opened with the credentials of an image's processes.
func (s *Seen) ActAs(m *image.Image) {
	for i := range m.Processes {
		if threads := m.Processes[i].Threads; len(threads) > 0 && s.limit == nil {
			c := &threads[0].Credentials
			s.users = s.users.With(sharedfs.User{UID: c.UIDs[3], GID: c.GIDs[3], Groups: c.Groups})
		}
	}
}

// try calls f with the agent's credentials, and then with the tree's. s may be nil.
func (s *Seen) try(f func() error) error {
	if s == nil {
		return f()
	}
	return s.users.Try(f)
}

// reopen opens the file of an O_PATH descriptor, which it takes over.
func (s *Seen) reopen(at, flags int) (fd int, err error) {
	var fs unix.Statfs_t
	if unix.Fstatfs(at, &fs) != nil || sharedfs.IsLocal(fs.Type) || isKernelFile(fs.Type) {
		return reopenAs(s.limit, at, flags)
	}
	defer unix.Close(at)
	err = s.users.Prefer(func() error {
		// A size cached since preflight would make appends overwrite the source's last writes.
		_ = unix.Statx(at, "", unix.AT_EMPTY_PATH|unix.AT_STATX_FORCE_SYNC, unix.STATX_BASIC_STATS, new(unix.Statx_t))
		if fd, err = unix.FcntlInt(uintptr(at), unix.F_DUPFD_CLOEXEC, 0); err == nil {
			fd, err = reopenAs(s.limit, fd, flags)
		}
		return err
	})
	return fd, err
}

// Probe creates an empty file with a random name in a directory. It returns the
// path, the directory's device, and a function that removes the file.
func (s *Seen) Probe(dir string, namer Namer) (path string, device uint64, remove func(), err error) {
	at, err := s.find(dir, unix.O_DIRECTORY, unix.O_PATH)
	if err != nil {
		return "", 0, nil, err
	}
	act := func(f func() error) error { return s.limit.Do(func() error { return s.try(f) }) }
	remove = func() {
		_ = act(func() error { return unix.Unlinkat(at, filepath.Base(path), 0) }) // the plan lists it
		unix.Close(at)
	}
	var st unix.Stat_t
	err = namer.create(dir, func(name string) error {
		path = filepath.Join(dir, name)
		return act(func() error {
			fd, err := unix.Openat(at, name, unix.O_CREAT|unix.O_EXCL|unix.O_WRONLY|unix.O_CLOEXEC, 0o600)
			if err != nil {
				return err
			}
			return errors.Join(unix.Fstat(fd, &st), unix.Close(fd))
		})
	})
	if err != nil {
		remove()
	}
	return path, st.Dev, remove, err
}

// statAs is stat(2), repeated with the credentials of processes if root is denied.
func statAs(pids []int, path string, st *unix.Stat_t) error {
	if err := unix.Stat(path, st); !errors.Is(err, os.ErrPermission) {
		return err
	}
	var users sharedfs.Users
	for _, pid := range pids {
		if status, err := (procfs.Process{PID: pid}).Status(); err == nil {
			users = users.With(sharedfs.User{UID: status.UIDs[3], GID: status.GIDs[3], Groups: status.Groups})
		}
	}
	return users.Try(func() error { return unix.Stat(path, st) })
}

// SeesProbe reports whether processes see a file that the destination has
// created, and the device of its directory; 0 if that cannot be told.
func SeesProbe(pids []int, path string) (seen bool, device uint64) {
	var dir unix.Stat_t
	err := statAs(pids, path, new(unix.Stat_t))
	if err != nil && !errors.Is(err, os.ErrNotExist) || statAs(pids, filepath.Dir(path), &dir) != nil {
		return false, 0
	}
	return err == nil, dir.Dev
}

// ownerCredentials returns credentials that can read a file on a server that does not trust root.
func ownerCredentials(st *unix.Stat_t) sharedfs.Users {
	return sharedfs.Users{}.With(sharedfs.User{UID: st.Uid, GID: st.Gid})
}

// openAsOwner is openSame, repeated as the file's owner if root is denied.
func openAsOwner(path string, flags int, st *unix.Stat_t) (file *os.File, err error) {
	if file, err = openSame(path, flags, st); !errors.Is(err, os.ErrPermission) {
		return file, err
	}
	err = ownerCredentials(st).Prefer(func() error {
		file, err = openSame(path, flags, st)
		return err
	})
	return file, err
}

// enterAsUser repeats chdir(2) with the credentials of the process, where root is denied.
func (r *ProcessRestore) enterAsUser(path string) error {
	c := &r.Process.Threads[0].Credentials
	b := r.batch()
	b.Call(unix.SYS_SETFSGID, uintptr(c.GIDs[3]))
	b.Call(unix.SYS_SETFSUID, uintptr(c.UIDs[3]))
	b.Call(unix.SYS_CHDIR, b.String(path))
	b.Call(unix.SYS_SETFSUID, 0)
	b.Call(unix.SYS_SETFSGID, 0)
	return b.RunAll(r.Ctx)
}
