package resource

import (
	"errors"
	"fmt"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/lease"
	"github.com/pagurus-project/pagurus/migrate/internal/sharedfs"
	"github.com/pagurus-project/pagurus/migrate/rights"
)

// What is at a path can be another thing a moment later: its directory may belong to somebody who would like us, as root, to
// open a file for him that he may not, or a device, which does something when it is opened. So whatever was looked at is
// opened in two steps: first to be looked at alone (O_PATH), then, if it is that, by the descriptor of the first step.

// pathFlags are those that a descriptor with O_PATH can have, too.
const pathFlags = unix.O_DIRECTORY | unix.O_NOFOLLOW

// reopen opens what a descriptor with O_PATH is of, and closes that, unless such a one is wanted.
func reopen(at, flags int) (int, error) { return reopenAs(nil, at, flags) }

// reopenAs does that as the user of a limit.
func reopenAs(limit *rights.Limit, at, flags int) (int, error) {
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
	return limit.Open(descriptorPath(at), flags&^unix.O_NOFOLLOW|unix.O_NOCTTY|unix.O_CLOEXEC)
}

// descriptorPath leads to what a descriptor of this process is of.
func descriptorPath(fd int) string { return fmt.Sprintf("/proc/self/fd/%d", fd) }

// openSame opens what st was read of, by a path that has led there, and reads st again. If it does not lead there any more,
// the error is fs.ErrNotExist. It avoids side effects: it breaks no write lease (lease.HeldError), opens no FIFO or device, and
// leaves the access time alone where permitted.
func openSame(path string, flags int, st *unix.Stat_t) (*os.File, error) {
	at, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(at)
	before := idOf(st)
	if err = unix.Fstat(at, st); err == nil && idOf(st) != before {
		err = unix.ENOENT
	}
	fd := -1
	if err == nil {
		fd, err = reopenHarmlessly(at, flags, st.Mode)
	}
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	return os.NewFile(uintptr(fd), path), nil
}

// reopenHarmlessly opens the file behind an O_PATH descriptor, as described at openSame.
func reopenHarmlessly(at, flags int, mode uint32) (int, error) {
	if kind := mode & unix.S_IFMT; kind == unix.S_IFIFO || kind == unix.S_IFCHR || kind == unix.S_IFBLK {
		return -1, errors.New("not a regular file")
	}
	if err := lease.Check(at); err != nil {
		return -1, err
	}
	flags = flags&^(unix.O_NOFOLLOW|unix.O_NOATIME) | unix.O_CLOEXEC
	fd, err := unix.Open(descriptorPath(at), flags|unix.O_NOATIME, 0)
	if errors.Is(err, unix.EPERM) {
		return unix.Open(descriptorPath(at), flags, 0)
	}
	return fd, err
}

// Seen remembers what this host had at the paths of files when they were compared with the source's. It may be shared among
// goroutines.
type Seen struct {
	limit *rights.Limit
	users sharedfs.Users // see ActAs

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
	return &Seen{limit: limit, files: make(map[seenPath]seenFile)}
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

// find opens a path to be looked at alone, for one who wants to open it by other flags afterwards.
func (s *Seen) find(path string, flags, wanted int) (fd int, err error) {
	if s.limit != nil {
		return s.limit.Find("/", path, flags, wanted)
	}
	err = s.try(func() error {
		fd, err = unix.Open(path, unix.O_PATH|unix.O_CLOEXEC|flags, 0)
		return err
	})
	return fd, err
}

// look opens what is at the path of a file to be looked at alone, and remembers it.
func (s *Seen) look(f *image.File) (int, error) {
	fd, err := s.find(f.Path, f.Flags&unix.O_NOFOLLOW, f.Flags)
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

// errReplaced says that a path leads to another file than when it was looked at.
var errReplaced = errors.New("the file was replaced during the migration")

// Open opens what was seen.
func (s *Seen) Open(f *image.File, flags int) (int, error) {
	before, ok := s.before(f)
	fd, err := s.find(f.Path, flags&pathFlags, flags)
	if err != nil {
		return -1, &os.PathError{Op: "open", Path: f.Path, Err: err}
	}
	now, err := seenFileOf(fd)
	if err == nil && (!ok || now != before) {
		err = errReplaced
	}
	if err != nil {
		unix.Close(fd)
		return -1, &os.PathError{Op: "open", Path: f.Path, Err: err}
	}
	return s.reopen(fd, flags)
}
