package kind

import (
	"errors"
	"os"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/lease"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/sharedfs"
	"github.com/pagurus-project/pagurus/migrate/rights"
)

// What is at a path can be another thing a moment later: its directory may belong to somebody who would like us, as root, to
// open a file for him that he may not, or a device, which does something when it is opened. So whatever was looked at is
// opened in two steps: first to be looked at alone (O_PATH), then, if it is that, by the descriptor of the first step.

// PathFlags are those that a descriptor with O_PATH can have, too.
const PathFlags = unix.O_DIRECTORY | unix.O_NOFOLLOW

// Reopen opens what a descriptor with O_PATH is of, and closes that, unless such a one is wanted.
func Reopen(at, flags int) (int, error) { return ReopenAs(nil, at, flags) }

// ReopenAs does that as the user of a limit.
func ReopenAs(limit *rights.Limit, at, flags int) (int, error) {
	if flags&unix.O_PATH != 0 {
		return at, nil
	}
	defer unix.Close(at)
	if st := new(unix.Stat_t); limit != nil && unix.Fstat(at, st) == nil {
		switch kind := st.Mode & unix.S_IFMT; {
		case kind == unix.S_IFIFO && flags&unix.O_NONBLOCK == 0:
			return -1, errors.New("it is a named pipe, and opening it would block")
		case kind == unix.S_IFCHR || kind == unix.S_IFBLK: // /dev/tty would be our own terminal
			return -1, errors.New("it is a device")
		}
	}
	if flags&unix.O_TMPFILE == unix.O_TMPFILE { // it has got a name since
		flags &^= unix.O_TMPFILE
	}
	return limit.Open(DescriptorPath(at), flags&^unix.O_NOFOLLOW|unix.O_NOCTTY|unix.O_CLOEXEC)
}

// DescriptorPath leads to what a descriptor of this process is of.
func DescriptorPath(fd int) string { return "/proc/self/fd/" + strconv.Itoa(fd) }

// OpenSame opens what st was read of, by a path that has led there, and reads st again. If it does not lead there any more,
// the error is fs.ErrNotExist. It avoids side effects: it breaks no write lease (lease.HeldError), opens no FIFO or device, and
// leaves the access time alone where permitted.
func OpenSame(path string, flags int, st *unix.Stat_t) (*os.File, error) {
	at, err := PinSame(path, st)
	if err != nil {
		return nil, err
	}
	defer unix.Close(at)
	fd, err := reopenHarmlessly(at, flags, st.Mode)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	return os.NewFile(uintptr(fd), path), nil
}

// PinSame is OpenSame for an O_PATH descriptor, which the caller closes.
func PinSame(path string, st *unix.Stat_t) (int, error) {
	at, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, &os.PathError{Op: "open", Path: path, Err: err}
	}
	before := IDOf(st)
	if err = unix.Fstat(at, st); err == nil && IDOf(st) != before {
		err = unix.ENOENT
	}
	if err != nil {
		unix.Close(at)
		return -1, &os.PathError{Op: "open", Path: path, Err: err}
	}
	return at, nil
}

// reopenHarmlessly opens the file behind an O_PATH descriptor, as described at OpenSame.
func reopenHarmlessly(at, flags int, mode uint32) (int, error) {
	if kind := mode & unix.S_IFMT; kind == unix.S_IFIFO || kind == unix.S_IFCHR || kind == unix.S_IFBLK {
		return -1, errors.New("not a regular file")
	}
	if err := lease.Check(at); err != nil {
		return -1, err
	}
	flags = flags&^(unix.O_NOFOLLOW|unix.O_NOATIME) | unix.O_CLOEXEC
	fd, err := unix.Open(DescriptorPath(at), flags|unix.O_NOATIME, 0)
	if errors.Is(err, unix.EPERM) {
		return unix.Open(DescriptorPath(at), flags, 0)
	}
	return fd, err
}

// Seen remembers what this host had at the paths of files when they were compared with the source's. It may be shared among
// goroutines.
type Seen struct {
	Limit *rights.Limit
	// Namespace is set for a container or unit, in whose mounts Open opens files.
	Namespace Namespace
	users     sharedfs.Users // see ActAs

	mu    sync.Mutex
	files map[seenPath]seenFile
	paths PathBudget
}

// A PathBudget bounds the memory of a table of paths that a source names: it can spell one in ever new ways. That is room for a
// million files.
type PathBudget struct{ bytes int }

// Take counts a new entry, and reports whether there is room for it.
func (b *PathBudget) Take(path string) bool {
	const entryBytes, most = 128, 256 << 20
	b.bytes += len(path) + entryBytes
	return b.bytes <= most
}

// NewSeen starts with nothing. It finds and opens what the user of a limit could.
func NewSeen(limit *rights.Limit) *Seen {
	return &Seen{Limit: limit, files: make(map[seenPath]seenFile)}
}

type seenPath struct {
	path string
	link bool // of a symbolic link, that itself
}

func seenPathOf(f *image.File) seenPath { return seenPath{f.Path, f.Flags&unix.O_NOFOLLOW != 0} }

// A seenFile identifies a file, also from one that has got its inode after it.
type seenFile struct {
	device, inode uint64
	born          unix.StatxTimestamp // zero: the file system does not know
}

func seenFileOf(fd int) (seenFile, error) { return seenFileAt(fd, "", unix.AT_EMPTY_PATH) }

// seenFileAt is that of statx(2).
func seenFileAt(dir int, path string, flags int) (seenFile, error) {
	var st unix.Statx_t
	if err := unix.Statx(dir, path, flags, unix.STATX_INO|unix.STATX_BTIME, &st); err != nil {
		return seenFile{}, err
	}
	return seenFile{device: unix.Mkdev(st.Dev_major, st.Dev_minor), inode: st.Ino, born: st.Btime}, nil
}

// Find opens a path to be looked at alone, for one who wants to open it by other flags afterwards.
func (s *Seen) Find(path string, flags, wanted int) (fd int, err error) {
	if s.Limit != nil {
		return s.Limit.Find("/", path, flags, wanted)
	}
	err = s.Try(func() error {
		fd, err = unix.Open(path, unix.O_PATH|unix.O_CLOEXEC|flags, 0)
		return err
	})
	return fd, err
}

// Look opens what is at the path of a file to be looked at alone, and remembers it.
func (s *Seen) Look(f *image.File) (int, error) {
	fd, err := s.Find(f.Path, f.Flags&unix.O_NOFOLLOW, f.Flags)
	if err != nil {
		return -1, &os.PathError{Op: "open", Path: f.Path, Err: err}
	}
	file, err := seenFileOf(fd)
	if err != nil {
		unix.Close(fd)
		return -1, &os.PathError{Op: "statx", Path: f.Path, Err: err}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, known := s.files[seenPathOf(f)]; !known && !s.paths.Take(f.Path) {
		unix.Close(fd)
		return -1, &os.PathError{Op: "remember", Path: f.Path, Err: unix.EMFILE}
	}
	s.files[seenPathOf(f)] = file
	return fd, nil
}

// before is what was there.
func (s *Seen) before(f *image.File) (file seenFile, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	file, ok = s.files[seenPathOf(f)]
	return file, ok
}

// Has reports whether something was there.
func (s *Seen) Has(f *image.File) bool {
	_, ok := s.before(f)
	return ok
}

// Still reports whether a path leads to what was there. A program that makes one file after the other may get one inode for all.
func (s *Seen) Still(f *image.File) bool {
	before, ok := s.before(f)
	flags := 0
	if f.Flags&unix.O_NOFOLLOW != 0 {
		flags = unix.AT_SYMLINK_NOFOLLOW
	}
	now, err := seenFileAt(unix.AT_FDCWD, f.Path, flags)
	return ok && err == nil && now == before
}

// ErrReplaced says that a path leads to another file than when it was looked at.
var ErrReplaced = errors.New("the file was replaced during the migration")

// Open opens what was seen.
func (s *Seen) Open(f *image.File, flags int) (int, error) {
	return s.OpenFor(s.Namespace.Member, f, flags)
}

// OpenFor is Open in the mounts of one skeleton process.
func (s *Seen) OpenFor(pid int, f *image.File, flags int) (int, error) {
	before, ok := s.before(f)
	fd, err := s.Find(s.Namespace.For(pid).Path(f.Path), flags&PathFlags, flags)
	if err != nil {
		return -1, &os.PathError{Op: "open", Path: f.Path, Err: err}
	}
	now, err := seenFileOf(fd)
	if err == nil && (!ok || now != before) {
		err = ErrReplaced
	}
	if err != nil {
		unix.Close(fd)
		return -1, &os.PathError{Op: "open", Path: f.Path, Err: err}
	}
	return s.reopen(fd, flags)
}

// IsKernelFile reports a file system of files that the kernel makes up.
func IsKernelFile(fs int64) bool {
	switch fs {
	case unix.PROC_SUPER_MAGIC, unix.SYSFS_MAGIC, unix.DEBUGFS_MAGIC, unix.TRACEFS_MAGIC, unix.SECURITYFS_MAGIC, unix.SELINUX_MAGIC, unix.SMACK_MAGIC,
		unix.BPF_FS_MAGIC, unix.BINFMTFS_MAGIC, unix.EFIVARFS_MAGIC, unix.PSTOREFS_MAGIC, unix.RDTGROUP_SUPER_MAGIC:
		return true
	}
	return IsGroupFile(fs)
}

func IsGroupFile(fs int64) bool {
	return fs == unix.CGROUP_SUPER_MAGIC || fs == unix.CGROUP2_SUPER_MAGIC
}

// ActAs has files on shared storage opened with the credentials of an image's processes.
func (s *Seen) ActAs(m *image.Image) {
	for i := range m.Processes {
		if threads := m.Processes[i].Threads; len(threads) > 0 && s.Limit == nil {
			c := &threads[0].Credentials
			s.users = s.users.With(sharedfs.User{UID: c.UIDs[3], GID: c.GIDs[3], Groups: c.Groups})
		}
	}
}

// Try calls f with the agent's credentials, and then with the tree's. s may be nil.
func (s *Seen) Try(f func() error) error {
	if s == nil {
		return f()
	}
	return s.users.Try(f)
}

// reopen opens the file of an O_PATH descriptor, which it takes over.
func (s *Seen) reopen(at, flags int) (fd int, err error) {
	var fs unix.Statfs_t
	if unix.Fstatfs(at, &fs) != nil || fhs.IsLocal(fs.Type) || IsKernelFile(fs.Type) {
		return ReopenAs(s.Limit, at, flags)
	}
	defer unix.Close(at)
	err = s.users.Prefer(func() error {
		// A size cached since preflight would make appends overwrite the source's last writes.
		_ = unix.Statx(at, "", unix.AT_EMPTY_PATH|unix.AT_STATX_FORCE_SYNC, unix.STATX_BASIC_STATS, new(unix.Statx_t))
		if fd, err = unix.FcntlInt(uintptr(at), unix.F_DUPFD_CLOEXEC, 0); err == nil {
			fd, err = ReopenAs(s.Limit, fd, flags)
		}
		return err
	})
	return fd, err
}

// ownerCredentials returns credentials that can read a file on a server that does not trust root.
func ownerCredentials(st *unix.Stat_t) sharedfs.Users {
	return sharedfs.Users{}.With(sharedfs.User{UID: st.Uid, GID: st.Gid})
}

// OpenAsOwner is OpenSame, repeated as the file's owner if root is denied.
func OpenAsOwner(path string, flags int, st *unix.Stat_t) (file *os.File, err error) {
	if file, err = OpenSame(path, flags, st); !errors.Is(err, os.ErrPermission) {
		return file, err
	}
	err = ownerCredentials(st).Prefer(func() error {
		file, err = OpenSame(path, flags, st)
		return err
	})
	return file, err
}
