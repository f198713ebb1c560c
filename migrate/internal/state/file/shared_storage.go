package file

import (
	"errors"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/sharedfs"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
)

// mayBeShared reports whether a path that exists on both hosts has to be treated
// as one file, which must never be replaced. dir is where to probe.
func mayBeShared(c *kind.Check, dir string, theirs, own *image.Identity) bool {
	if sameFile(&c.Source, &c.Host, theirs, own) {
		return true
	}
	if fhs.IsLocal(theirs.FSType) && fhs.IsLocal(own.FSType) {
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
func sharesFile(c *kind.Check, f *image.File, own *image.Identity) bool {
	id := f.Identity
	equal := id.Bytes == own.Bytes && len(id.Digest) > 0 && string(id.Digest) == string(own.Digest)
	if id.Written || c.Carry == migrate.CarryOverwrite && id.Mode&unix.S_IFMT == unix.S_IFREG && !equal {
		return mayBeShared(c, filepath.Dir(f.Path), id, own)
	}
	return sameFile(&c.Source, &c.Host, id, own) || c.Storage.Proofs.Proved(sharedfs.Devices{Source: id.Device, Destination: own.Device})
}

func sharesTree(c *kind.Check, tree *image.Tree) bool {
	theirs := &image.Identity{Device: tree.Device, Inode: tree.Inode, FSType: tree.FSType, Mode: unix.S_IFDIR}
	own, err := ownIdentity(c, &image.File{Path: tree.Path, Identity: theirs})
	return err == nil && mayBeShared(c, tree.Path, theirs, own)
}

// wantProbe has a directory probed in which the tree may open files after preflight.
func wantProbe(c *kind.Check, dir string) {
	var fs unix.Statfs_t
	if unix.Statfs(dir, &fs) == nil && !fhs.IsLocal(fs.Type) && fs.Type != unix.NFS_SUPER_MAGIC { // NFS has stable handles
		c.Storage.Proofs.Want(dir)
	}
}

// Probe creates an empty file with a random name in a directory. It returns the
// path, the directory's device, and a function that removes the file.
func Probe(s *kind.Seen, dir string, namer stage.Namer) (path string, device uint64, remove func(), err error) {
	at, err := s.Find(dir, unix.O_DIRECTORY, unix.O_PATH)
	if err != nil {
		return "", 0, nil, err
	}
	act := func(f func() error) error { return s.Limit.Do(func() error { return s.Try(f) }) }
	remove = func() {
		_ = act(func() error { return unix.Unlinkat(at, filepath.Base(path), 0) }) // the plan lists it
		unix.Close(at)
	}
	var st unix.Stat_t
	err = namer.Create(dir, func(name string) error {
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

// SeesProbe reports whether processes see a file that the destination has
// created, and the device of its directory; 0 if that cannot be told.
func SeesProbe(pids []int, path string) (seen bool, device uint64) {
	var dir unix.Stat_t
	err := kind.StatAs(pids, path, new(unix.Stat_t))
	if err != nil && !errors.Is(err, os.ErrNotExist) || kind.StatAs(pids, filepath.Dir(path), &dir) != nil {
		return false, 0
	}
	return err == nil, dir.Dev
}

// EnterAsUser repeats chdir(2) with the credentials of the process, where root is denied.
func EnterAsUser(r *kind.ProcessRestore, path string) error {
	c := &r.Process.Threads[0].Credentials
	b := r.Batch()
	b.Call(unix.SYS_SETFSGID, uintptr(c.GIDs[3]))
	b.Call(unix.SYS_SETFSUID, uintptr(c.UIDs[3]))
	b.Call(unix.SYS_CHDIR, b.String(path))
	b.Call(unix.SYS_SETFSUID, 0)
	b.Call(unix.SYS_SETFSGID, 0)
	return b.RunAll(r.Ctx)
}
