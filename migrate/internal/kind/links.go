package kind

import (
	"path"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
)

// Inspecting a regular file through /proc takes three path walks. If its name is known from before the
// freeze, one suffices: the name still holds if it leads to the same mount and inode, which has no other,
// and passes no symbolic link.

// A linkKey identifies an open file by values of the BPF pass.
type linkKey struct {
	mount int
	inode uint64
}

var knownLinks = PerMigration(func() *map[linkKey]string { return &map[linkKey]string{} })

// plainDirectories remembers the results of isPlainDirectory.
var plainDirectories = PerImage(Zero[sync.Map])

// isPlainDirectory reports whether a path passes no symbolic link.
func isPlainDirectory(seen *sync.Map, dir string) bool {
	if plain, ok := seen.Load(dir); ok {
		return plain == true
	}
	fd, err := unix.Openat2(unix.AT_FDCWD, dir, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS})
	plain := err == nil && unix.Close(fd) == nil
	seen.Store(dir, plain)
	return plain
}

// NoteLinks records the names of the regular files that running processes have open.
// A BPF pass would hold references to their sockets: see [procfs.Process.FDLinks].
func (d *TreeDump) NoteLinks(pids []int) {
	known := *knownLinks(d)
	clear(known)
	for _, pid := range pids {
		links, _ := procfs.Process{PID: pid}.FDLinks() // or the dump reads each name
		for _, l := range links {
			if !path.IsAbs(l.Target) {
				continue
			}
			var x unix.Statx_t
			err := unix.Statx(unix.AT_FDCWD, l.Path, unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE|unix.STATX_INO|unix.STATX_MNT_ID, &x)
			if err == nil && x.Mode&unix.S_IFMT == unix.S_IFREG {
				known[linkKey{int(x.Mnt_id), x.Ino}] = l.Target
			}
		}
	}
}

// isLocal selects the file systems on which a mount and an inode number identify one file, without a server.
func isLocal(f *kstate.File) bool {
	return f.FileSystem == unix.EXT4_SUPER_MAGIC || f.FileSystem == unix.XFS_SUPER_MAGIC || f.FileSystem == unix.TMPFS_MAGIC
}

// inspectByName is inspectAt for a file whose earlier name still holds. It reports whether that is so.
func (o *OpenFile) inspectByName(known map[linkKey]string, directories *sync.Map) bool {
	link, ok := known[linkKey{o.Facts.MountID, o.Facts.Inode}]
	var x unix.Statx_t
	if !ok || !isLocal(o.Facts) || !isPlainDirectory(directories, path.Dir(link)) || unix.Statx(unix.AT_FDCWD, link, unix.AT_SYMLINK_NOFOLLOW|unix.AT_NO_AUTOMOUNT, unix.STATX_BASIC_STATS|unix.STATX_MNT_ID, &x) != nil {
		return false
	}
	if x.Mask&unix.STATX_MNT_ID == 0 || int(x.Mnt_id) != o.Facts.MountID || x.Ino != o.Facts.Inode || x.Nlink != 1 || o.Facts.Unlinked {
		return false
	}
	timespec := func(t unix.StatxTimestamp) unix.Timespec { return unix.Timespec{Sec: t.Sec, Nsec: int64(t.Nsec)} }
	o.Link, o.AtLink = link, true
	o.Stat = unix.Stat_t{
		Dev: unix.Mkdev(x.Dev_major, x.Dev_minor), Ino: x.Ino, Nlink: uint64(x.Nlink), Mode: uint32(x.Mode), Uid: x.Uid, Gid: x.Gid,
		Size: int64(x.Size), Blksize: int64(x.Blksize), Blocks: int64(x.Blocks), Atim: timespec(x.Atime), Mtim: timespec(x.Mtime), Ctim: timespec(x.Ctime),
	}
	return true
}
