package procfs

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// The first thread of a process may exit before the others (pthread_exit(3)). It stays as a zombie with the process's id, and
// has neither memory nor descriptors any more: /proc/PID, and every call that takes that id, show an empty process. /proc/TID of another
// thread, which is not listed, shows all of it (proc_tid(5)).

// Living is the thread by which the process can be looked at: its first one, or, if that has exited and the process goes on, the oldest other.
func (p Process) Living() int {
	if p.Thread != 0 {
		return p.Thread
	}
	var first [1]byte
	if _, err := unix.Readlink(directory(p.PID)+"root", first[:]); !errors.Is(err, unix.ENOENT) {
		return p.PID
	}
	tids, _ := p.numbers("task") // or it is gone
	at := slices.IndexFunc(tids, func(tid int) bool {
		stat, err := p.ThreadStat(tid)
		return err == nil && !stat.Exiting() && !stat.Killed
	})
	if at < 0 {
		return p.PID
	}
	return tids[at]
}

// Dying reports whether the process was killed or has ended. It is in its control group until its memory is freed, which can take seconds.
func (p Process) Dying() bool {
	stat, err := p.ThreadStat(p.Living())
	if err == nil && (stat.Killed || stat.Exiting()) {
		return true
	}
	// A thread takes the signal a moment before its flags say so (get_signal, kernel/signal.c). That of the whole process stays.
	status, err := p.ThreadStatus(p.PID)
	return errors.Is(err, ErrGone) || err == nil && status.ShdPnd&(1<<(unix.SIGKILL-1)) != 0
}

// Leaderless reports whether the first thread has exited while others live on.
func (p Process) Leaderless() bool { return p.Living() != p.PID }

// OpenTable opens a pidfd by which the process's descriptors can be had (pidfd_getfd(2)). Without its first thread that takes
// a kernel that [OpensThreads]: on others it seems to have none.
func (p Process) OpenTable() (int, error) {
	tid, flags := p.PID, 0
	if living := p.Living(); living != p.PID && OpensThreads() {
		tid, flags = living, pidfdThread
	}
	fd, err := unix.PidfdOpen(tid, flags)
	if err != nil {
		return -1, fmt.Errorf("opening process %d: %w", p.PID, err)
	}
	return fd, nil
}

const pidfdThread = unix.O_EXCL // PIDFD_THREAD (include/uapi/linux/pidfd.h)

// OpensThreads reports whether this kernel has pidfds of threads: Linux 6.9 and later.
func OpensThreads() bool {
	fd, err := unix.PidfdOpen(unix.Getpid(), pidfdThread)
	return err == nil && unix.Close(fd) == nil
}

// Duplicate returns the caller's own descriptor for one of the process's (pidfd_getfd(2)).
func (p Process) Duplicate(fd int) (int, error) {
	table, err := p.OpenTable()
	if err != nil {
		return -1, err
	}
	defer unix.Close(table)
	own, err := unix.PidfdGetfd(table, fd, 0)
	return own, os.NewSyscallError("pidfd_getfd", err)
}
