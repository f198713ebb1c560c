package rights

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/osthread"
)

// ErrNotHis says that a user could not do with a file himself what was asked for.
var ErrNotHis = errors.New("the process's user may not open it in this mode")

// Do calls f on a thread that has the actor's effective ids and groups, and no capability. What f opens remembers that, and not root:
// some files and sockets ask who has opened them (file_ns_capable, kernel/capability.c). Goroutines that f starts are root's.
func (l *Limit) Do(f func() error) error {
	if l == nil {
		return f()
	}
	return osthread.Do(func() error {
		if err := become(l.actor, l.groups[l.actor]); err != nil {
			return fmt.Errorf("acting as user %d: %w", l.actor, err)
		}
		return f()
	})
}

// become changes the calling thread alone, which the functions of package unix do not. Its real and saved user stay root, so that
// the user can neither kill nor trace it.
func become(uid uint32, gids []uint32) error {
	const unchanged = ^uintptr(0)
	groups := make([]int, len(gids))
	for i, gid := range gids {
		groups[i] = int(gid)
	}
	if err := unix.Setgroups(groups); err != nil {
		return err
	}
	for _, call := range [][2]uintptr{{unix.SYS_SETRESGID, uintptr(gids[0])}, {unix.SYS_SETRESUID, uintptr(uid)}} {
		if _, _, errno := unix.RawSyscall(call[0], unchanged, call[1], unchanged); errno != 0 {
			return errno
		}
	}
	var none [2]unix.CapUserData
	return unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0])
}

// Open is open(2), by the actor.
func (l *Limit) Open(path string, flags int) (fd int, err error) {
	err = l.Do(func() error {
		fd, err = unix.Open(path, flags, 0)
		return err
	})
	return fd, err
}

// Find opens a path below a root directory with O_PATH and these flags, if the actor could open it with the access of wanted, which are
// flags of open(2), too. If he could not, the error is [ErrNotHis]. It is not for a nil Limit.
func (l *Limit) Find(root, path string, flags, wanted int) (fd int, err error) {
	top, err := unix.Open(root, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	defer unix.Close(top)
	err = l.Do(func() error {
		// He may have put a link there that leads to a descriptor of ours, or into another process.
		how := &unix.OpenHow{Flags: uint64(unix.O_PATH | unix.O_CLOEXEC | flags), Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS}
		for fd, err = -1, unix.EAGAIN; errors.Is(err, unix.EAGAIN); { // something was renamed meanwhile
			fd, err = unix.Openat2(top, path, how)
		}
		if err != nil || wanted&unix.O_PATH != 0 {
			return err
		}
		access := [...]uint32{unix.O_RDONLY: unix.R_OK, unix.O_WRONLY: unix.W_OK, unix.O_RDWR: unix.R_OK | unix.W_OK, unix.O_ACCMODE: unix.R_OK | unix.W_OK}
		if err = unix.Faccessat2(fd, "", access[wanted&unix.O_ACCMODE], unix.AT_EMPTY_PATH|unix.AT_EACCESS); err == nil && tellsOfUs(fd) {
			err = ErrNotHis
		}
		if err != nil {
			unix.Close(fd)
		}
		return err
	})
	if errors.Is(err, os.ErrPermission) || errors.Is(err, unix.ELOOP) {
		err = ErrNotHis
	}
	return fd, err
}

// tellsOfUs reports a file of /proc about this process, which the kernel opens to any of its threads (__ptrace_may_access, kernel/ptrace.c).
func tellsOfUs(fd int) bool {
	var st, proc unix.Stat_t
	if unix.Fstat(fd, &st) != nil || unix.Stat("/proc", &proc) != nil || st.Dev != proc.Dev {
		return false
	}
	path, err := os.Readlink(fmt.Sprint("/proc/self/fd/", fd))
	var tid int
	if n, _ := fmt.Sscanf(path, "/proc/%d/", &tid); n == 0 {
		return err != nil
	}
	return unix.Tgkill(os.Getpid(), tid, 0) == nil
}
