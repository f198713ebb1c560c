package file

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

var fdinfoPath = regexp.MustCompile(`^/proc/(\d+)(?:/task/\d+)?/fdinfo/(\d{1,9})$`)

// parseFDInfoPath returns the thread, by the tree's own ID, and the descriptor that a file of /proc describes.
func parseFDInfoPath(path string) (tid, fd int, ok bool) {
	match := fdinfoPath.FindStringSubmatch(path)
	if match == nil {
		return 0, 0, false
	}
	tid, err1 := strconv.Atoi(match[1])
	fd, err2 := strconv.Atoi(match[2])
	return tid, fd, err1 == nil && err2 == nil
}

// openFDInfo opens the fdinfo file of a skeleton whose descriptor table is not complete. The file exists only while the
// descriptor does, but each read looks the number up again, so a temporary descriptor is enough.
func openFDInfo(r *kind.TreeRestore, f *image.File, tid, number int) (int, error) {
	at := slices.IndexFunc(r.Processes, func(p *kind.ProcessRestore) bool {
		return slices.ContainsFunc(p.Process.ThreadIDs(), func(id int) bool { return p.Shell.Inner(id) == tid })
	})
	if at < 0 {
		return -1, fmt.Errorf("thread %d is not in the tree", tid)
	}
	p := r.Processes[at]
	if err := p.RaiseDescriptorLimit(number + 1); err != nil {
		return -1, err
	}
	p.ForgetTable()
	s := p.Script()
	s.Call(unix.SYS_EVENTFD2, 0, 0)
	s.Call(unix.SYS_DUP2, 0, uintptr(number))
	if err := s.Run(); err != nil {
		return -1, err
	}
	fd, err := unix.Open(r.Namespace.Path(f.Path), f.Flags|unix.O_CLOEXEC, 0)
	s.Call(unix.SYS_CLOSE_RANGE, 0, uintptr(number), 0)
	if closing := s.Run(); closing != nil && err == nil {
		return -1, errors.Join(closing, unix.Close(fd))
	}
	return fd, err
}

// seekFDInfo restores the position once the table is complete, because seeking generates the file's text.
func seekFDInfo(r *kind.ProcessRestore, f *image.File, fd int) error {
	if _, _, ok := parseFDInfoPath(f.Path); !ok || f.Position == 0 {
		return nil
	}
	_, err := r.Shell.First().Syscall(r.Ctx, unix.SYS_LSEEK, uintptr(fd), uintptr(f.Position), unix.SEEK_SET)
	if errors.Is(err, unix.ENOENT) { // the program has closed the descriptor that the file describes
		return nil
	}
	return err
}
