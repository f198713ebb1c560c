package resource

import (
	"errors"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/osthread"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// forRoot is the hint about what a migration that is limited to some users must not do.
const forRoot = "have somebody move it whose certificate is not limited to some users"

// CheckUsers reports the first thread of an image that is of another user than those that a migration is limited to, or has rights
// of root. The destination does not believe the source that there is none.
func (f *Findings) CheckUsers(m *image.Image, o migrate.Options) {
	for i := range m.Processes {
		p := &m.Processes[i]
		for j := range p.Threads {
			c := &p.Threads[j].Credentials
			if blocker, is := o.Forbids(p.PID, c.UIDs[:]); is {
				f.Blockers = append(f.Blockers, blocker)
				return
			}
			if o.Unprivileged() && (c.Permitted|c.Inherit != 0 || slices.Contains(c.GIDs[:], 0) || slices.Contains(c.Groups, 0)) {
				f.Blockers = append(f.Blockers, migrate.Findingf(migrate.CodeNotAllowed, forRoot, "process %d has capabilities, or is in the group of root", p.PID))
				return
			}
		}
	}
}

// errNotHis says that a user could not open a file himself.
var errNotHis = errors.New("its user may not open it so")

// findAs opens a path with O_PATH and these flags, if a user could open it with the access of wanted, which are flags of open(2), too.
// It is as init sees it (seenBy).
func findAs(user *image.Credentials, init int, path string, flags, wanted int) (fd int, err error) {
	root, err := unix.Open(seenBy(init, "/"), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	defer unix.Close(root)
	err = osthread.Do(func() error {
		groups := make([]int, len(user.Groups))
		for i, g := range user.Groups {
			groups[i] = int(g)
		}
		// Of this thread alone, which has no capability about files from then on (capabilities(7)).
		if err := errors.Join(unix.Setgroups(groups), unix.Setfsgid(int(user.GIDs[3])), unix.Setfsuid(int(user.UIDs[3]))); err != nil {
			return err
		}
		// He may have put a link there that leads to a descriptor of ours, or into another process.
		how := &unix.OpenHow{Flags: uint64(unix.O_PATH | unix.O_CLOEXEC | flags), Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS}
		for fd, err = -1, unix.EAGAIN; errors.Is(err, unix.EAGAIN); { // something was renamed meanwhile
			fd, err = unix.Openat2(root, path, how)
		}
		if err != nil || wanted&unix.O_PATH != 0 {
			return err
		}
		access := [...]uint32{unix.O_RDONLY: unix.R_OK, unix.O_WRONLY: unix.W_OK, unix.O_RDWR: unix.R_OK | unix.W_OK, unix.O_ACCMODE: unix.R_OK | unix.W_OK}
		if err = unix.Faccessat2(fd, "", access[wanted&unix.O_ACCMODE], unix.AT_EMPTY_PATH|unix.AT_EACCESS); err != nil {
			unix.Close(fd)
		}
		return err
	})
	if errors.Is(err, os.ErrPermission) || errors.Is(err, unix.ELOOP) {
		err = errNotHis
	}
	return fd, err
}

// limited reports whether there is a user who has to be able to open files.
func (s *Seen) limited() bool { return s != nil && s.User != nil }

// mayOpen reports, as a blocker, too, whether a path is not closed to that user.
func (c *Check) mayOpen(path string, flags int) bool {
	if !c.Seen.limited() {
		return true
	}
	fd, err := findAs(c.Seen.User, 0, path, 0, flags)
	if err == nil {
		unix.Close(fd)
	}
	if errors.Is(err, errNotHis) {
		c.Block(migrate.CodeNotAllowed, forRoot, "%s: %v there", path, errNotHis)
	}
	return !errors.Is(err, errNotHis)
}
