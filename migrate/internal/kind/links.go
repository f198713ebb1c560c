package kind

import (
	"path"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
)

// Inspecting a regular file through /proc takes three path walks. The freeze avoids them with a note from before it:
//
//   - An untouched file needs no system call. The BPF pass shows that its name, directory and attributes are as noted.
//   - A changed file needs one. Its path still holds if it leads to the same mount and inode, which has no other name.
//
// Both rules look up the directory once for all of its files, and require that its path passes no symbolic link.

// A linkKey identifies an open file by values of the BPF pass.
type linkKey struct {
	mount int
	inode uint64
}

// A notedFile is a regular file as it was while the tree ran.
type notedFile struct {
	link string
	stat unix.Stat_t
}

var knownLinks = PerMigration(func() *map[linkKey]*notedFile { return &map[linkKey]*notedFile{} })

// plainDirectories remembers the results of plainDirectory.
var plainDirectories = PerImage(Zero[sync.Map])

// plainDirectory identifies the directory at a path. It returns zero if there is none, or the path passes a symbolic link.
func plainDirectory(seen *sync.Map, dir string) (key linkKey) {
	if known, ok := seen.Load(dir); ok {
		return known.(linkKey)
	}
	if fd, err := unix.Openat2(unix.AT_FDCWD, dir, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS}); err == nil {
		key, _ = statWithKey(fd, "", unix.AT_EMPTY_PATH)
		unix.Close(fd)
	}
	seen.Store(dir, key)
	return key
}

// statWithKey is statx(2). Its results are zero if the call fails.
func statWithKey(dir int, name string, flags int) (linkKey, unix.Stat_t) {
	var x unix.Statx_t
	if unix.Statx(dir, name, flags, unix.STATX_BASIC_STATS|unix.STATX_MNT_ID, &x) != nil || x.Mask&unix.STATX_MNT_ID == 0 {
		return linkKey{}, unix.Stat_t{}
	}
	timespec := func(t unix.StatxTimestamp) unix.Timespec { return unix.Timespec{Sec: t.Sec, Nsec: int64(t.Nsec)} }
	return linkKey{int(x.Mnt_id), x.Ino}, unix.Stat_t{
		Dev: unix.Mkdev(x.Dev_major, x.Dev_minor), Ino: x.Ino, Nlink: uint64(x.Nlink), Mode: uint32(x.Mode), Uid: x.Uid, Gid: x.Gid,
		Size: int64(x.Size), Blksize: int64(x.Blksize), Blocks: int64(x.Blocks), Atim: timespec(x.Atime), Mtim: timespec(x.Mtime), Ctim: timespec(x.Ctime),
	}
}

// NoteLinks records the regular files that running processes have open.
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
			if key, st := statWithKey(unix.AT_FDCWD, l.Path, unix.AT_STATX_DONT_SYNC); st.Mode&unix.S_IFMT == unix.S_IFREG {
				known[key] = &notedFile{l.Target, st}
			}
		}
	}
}

// isLocal selects the file systems on which a mount and an inode number identify one file, without a server.
func isLocal(f *kstate.File) bool {
	return f.FileSystem == unix.EXT4_SUPER_MAGIC || f.FileSystem == unix.XFS_SUPER_MAGIC || f.FileSystem == unix.TMPFS_MAGIC
}

// isUntouched compares the note with the BPF pass. It cannot compare the block count, which serves only to estimate space.
func (n *notedFile) isUntouched(f *kstate.File, directory linkKey) bool {
	st := &n.stat
	return f.Entry != nil && f.MountID == directory.mount && f.Mode == st.Mode && f.UID == st.Uid && f.GID == st.Gid && *f.Entry == kstate.Entry{
		Name: path.Base(n.link), Parent: directory.inode, Links: st.Nlink, Size: st.Size, Accessed: st.Atim, Modified: st.Mtim, Changed: st.Ctim,
	}
}

// inspectByName is inspectAt for a file whose earlier name still holds. It reports whether that is so.
func (o *OpenFile) inspectByName(known map[linkKey]*notedFile, directories *sync.Map) bool {
	key := linkKey{o.Facts.MountID, o.Facts.Inode}
	noted := known[key]
	if noted == nil || !isLocal(o.Facts) || o.Facts.Unlinked {
		return false
	}
	dir, _ := path.Split(noted.link)
	directory, st := plainDirectory(directories, dir), noted.stat
	if directory == (linkKey{}) {
		return false
	}
	if !noted.isUntouched(o.Facts, directory) {
		var found linkKey
		if found, st = statWithKey(unix.AT_FDCWD, noted.link, unix.AT_SYMLINK_NOFOLLOW|unix.AT_NO_AUTOMOUNT); found != key || st.Nlink != 1 {
			return false
		}
	}
	o.Link, o.Stat, o.AtLink = noted.link, st, true
	return true
}
