package restart

import (
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

// A Call is the original system call of a thread in restart_syscall.
type Call struct {
	Nr   int
	Args [6]uint64
}

// Identify returns the call that a thread is continuing. It reports false
// unless the thread is asleep in restart_syscall at this moment.
func Identify(p procfs.Process, tid int) (Call, bool, error) {
	text, err := p.Read(fmt.Sprintf("task/%d/syscall", tid))
	args, ok := parseArguments(string(text))
	if err != nil || !ok {
		return Call{}, false, err
	}
	function, err := p.Read(fmt.Sprintf("task/%d/wchan", tid))
	if err != nil {
		return Call{}, false, err
	}
	nr, ok := classify(string(function), args[0])
	if ok && (nr == unix.SYS_NANOSLEEP || nr == unix.SYS_CLOCK_NANOSLEEP) {
		// These are found by elimination, so rule out page faults and other waits.
		status, err := p.ThreadStatus(tid)
		if err != nil || status.State != 'S' {
			return Call{}, false, err
		}
	}
	return Call{nr, args}, ok, nil
}

// parseArguments parses proc_pid_syscall(5) and reports whether it shows restart_syscall.
func parseArguments(text string) (args [6]uint64, ok bool) {
	var nr int
	_, err := fmt.Sscan(text, &nr, &args[0], &args[1], &args[2], &args[3], &args[4], &args[5])
	return args, err == nil && nr == unix.SYS_RESTART_SYSCALL
}

// classify maps a wait channel to a system call. The sleep functions do not
// appear there, because wchan skips scheduler code; the first argument, a clock
// ID or an address, tells them apart.
func classify(function string, first uint64) (nr int, ok bool) {
	has := func(part string) bool { return strings.Contains(function, part) }
	switch {
	case function == "0", has("signal"), has("stop"), has("freezer"), has("refrigerator"):
		return 0, false // runnable, stopped or frozen
	case has("futex"):
		return unix.SYS_FUTEX, true
	case has("poll"):
		return unix.SYS_POLL, true
	case has("cpu_n"), int64(first) < int64(os.Getpagesize()):
		return unix.SYS_CLOCK_NANOSLEEP, true
	}
	return unix.SYS_NANOSLEEP, true
}
