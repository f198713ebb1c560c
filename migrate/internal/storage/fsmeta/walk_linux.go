package fsmeta

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/lease"
)

// StagingPrefix begins the names of Pagurus's own temporary files.
const StagingPrefix = fhs.StagingPrefix

// Info is the status of a file. Times are in nanoseconds; BTime may be zero.
type Info struct {
	Device, Inode, Mount       uint64
	Size, Used                 uint64
	ATime, MTime, CTime, BTime int64
	Mode, UID, GID, Links      uint32
	MountPoint                 bool
	Protected                  bool // immutable or append-only (chattr(1))
}

// Type returns the S_IFMT bits of the mode.
func (i *Info) Type() uint32 { return i.Mode & unix.S_IFMT }

// IsDir reports a directory.
func (i *Info) IsDir() bool { return i.Type() == unix.S_IFDIR }

// IsDevice reports a character or block device.
func (i *Info) IsDevice() bool { return i.Type() == unix.S_IFCHR || i.Type() == unix.S_IFBLK }

// Stat describes an entry of a directory, or the descriptor itself if name is empty.
func Stat(dir int, name string) (Info, error) {
	var st unix.Statx_t
	err := unix.Statx(dir, name, unix.AT_EMPTY_PATH|unix.AT_SYMLINK_NOFOLLOW, unix.STATX_BASIC_STATS|unix.STATX_BTIME|unix.STATX_MNT_ID, &st)
	nanos := func(t unix.StatxTimestamp) int64 { return t.Sec*1e9 + int64(t.Nsec) }
	return Info{
		Device: unix.Mkdev(st.Dev_major, st.Dev_minor), Inode: st.Ino, Mount: st.Mnt_id, Size: st.Size, Used: st.Blocks * 512,
		ATime: nanos(st.Atime), MTime: nanos(st.Mtime), CTime: nanos(st.Ctime), BTime: nanos(st.Btime),
		Mode: uint32(st.Mode), UID: st.Uid, GID: st.Gid, Links: st.Nlink,
		MountPoint: st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0,
		Protected:  st.Attributes&(unix.STATX_ATTR_IMMUTABLE|unix.STATX_ATTR_APPEND) != 0,
	}, err
}

// Path returns a path that leads to the file of a descriptor.
func Path(fd int) string { return "/proc/self/fd/" + strconv.Itoa(fd) }

// Open opens a path without following symbolic links. With O_PATH, the last component may be one.
func Open(dir int, path string, flags int) (int, error) {
	return unix.Openat2(dir, path, &unix.OpenHow{Flags: uint64(flags | unix.O_NOFOLLOW | unix.O_CLOEXEC), Resolve: unix.RESOLVE_NO_SYMLINKS})
}

// Reopen opens the regular file or directory of an O_PATH descriptor for reading, without updating its access time.
// It fails rather than break a write lease.
func Reopen(fd int) (int, error) {
	if err := lease.Check(fd); err != nil {
		return -1, err
	}
	const flags = unix.O_RDONLY | unix.O_NONBLOCK | unix.O_CLOEXEC
	opened, err := unix.Open(Path(fd), flags|unix.O_NOATIME, 0)
	if errors.Is(err, unix.EPERM) {
		return unix.Open(Path(fd), flags, 0)
	}
	return opened, err
}

// OpenRegular opens a path for reading. Anything but a regular file counts as absent.
func OpenRegular(dir int, path string) (int, error) {
	at, err := Open(dir, path, unix.O_PATH)
	if err != nil {
		return -1, err
	}
	defer unix.Close(at)
	if info, err := Stat(at, ""); err != nil || info.Type() != unix.S_IFREG {
		return -1, unix.ENOENT
	}
	return Reopen(at)
}

// Vanished reports the errors of a path that was removed or replaced.
func Vanished(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ELOOP)
}

// Readlink reads a symbolic link, or the descriptor itself if name is empty.
func Readlink(dir int, name string) (string, error) {
	var buf [unix.PathMax]byte
	n, err := unix.Readlinkat(dir, name, buf[:])
	return string(buf[:max(n, 0)]), err
}

// MaxEntries is the number of files, directories and links that a migration can carry.
const MaxEntries = 250_000

// ErrTooMany says that MaxEntries is exceeded.
var ErrTooMany = errors.New("the carried directories contain more than " + strconv.Itoa(MaxEntries) + " files")

// Names lists a directory, except for staging files.
func Names(dir int) (names []string, err error) {
	fd, err := Reopen(dir)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	for buf := make([]byte, 8<<10); len(names) <= MaxEntries; {
		n, err := unix.Getdents(fd, buf)
		if n <= 0 {
			return slices.DeleteFunc(names, func(name string) bool { return strings.HasPrefix(name, StagingPrefix) }), err
		}
		_, _, names = unix.ParseDirent(buf[:n], -1, names)
	}
	return nil, ErrTooMany
}

// An Entry is a file that Walk visits. Dir and Name locate it during the visit.
type Entry struct {
	Info
	Path string
	Dir  int
	Name string
	// Foreign marks the top of another mount or subvolume, which Walk does not enter.
	Foreign bool
}

// Walk visits root and everything below it, each directory before its content.
// It skips entries that vanish, and directories for which visit returns fs.SkipDir.
func Walk(root string, visit func(*Entry) error) error {
	info, err := Stat(unix.AT_FDCWD, root)
	if err != nil {
		return &os.PathError{Op: "stat", Path: root, Err: err}
	}
	return walk(&Entry{Info: info, Path: root, Dir: unix.AT_FDCWD, Name: root}, visit)
}

func walk(e *Entry, visit func(*Entry) error) error {
	if err := visit(e); errors.Is(err, fs.SkipDir) {
		return nil
	} else if err != nil || !e.IsDir() || e.Foreign {
		return err
	}
	fd, err := Open(e.Dir, e.Name, unix.O_PATH|unix.O_DIRECTORY)
	var names []string
	if err == nil {
		defer unix.Close(fd)
		names, err = Names(fd)
	}
	if err != nil && !Vanished(err) {
		return &os.PathError{Op: "list", Path: e.Path, Err: err}
	}
	for _, name := range names {
		child := &Entry{Path: e.Path + "/" + name, Dir: fd, Name: name}
		if child.Info, err = Stat(fd, name); Vanished(err) {
			continue
		} else if err != nil {
			return &os.PathError{Op: "stat", Path: child.Path, Err: err}
		}
		child.Foreign = child.MountPoint || child.IsDir() && child.Device != e.Device
		if err := walk(child, visit); err != nil {
			return err
		}
	}
	return nil
}
