package parasite

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Interrupted is the system call that a thread sleeps in, if it does. Its
// registers then hold -Restart as the result, and the kernel decides on the
// way back to user space whether to restart it or to return EINTR because a
// signal handler runs (handle_signal, arch/x86/kernel/signal.c).
type Interrupted struct {
	Nr      int // -1: none
	Args    [6]uint64
	Restart unix.Errno
}

// Codes of include/linux/errno.h, never seen by user space.
const (
	RestartSys       unix.Errno = 512
	RestartNoIntr    unix.Errno = 513
	RestartNoHand    unix.Errno = 514
	RestartRemainder unix.Errno = 516 // ERESTART_RESTARTBLOCK: what is left of a time is known to the kernel alone
)

// InSystemCall reports whether there is a call at all.
func (i Interrupted) InSystemCall() bool { return i.Nr >= 0 }

// Interrupted is the system call that the thread sleeps in.
func (t *Thread) Interrupted() Interrupted { return t.interrupted }

// noteInterrupted applies [NewContext] to a thread that has just stopped.
func (t *Thread) noteInterrupted() error { return t.use(NewContext(t.regs, t.process.memory)) }

// Context returns the thread's registers and its interrupted call.
func (t *Thread) Context() Context { return Context{t.regs, t.interrupted} }

// use makes the thread resume in a context.
func (t *Thread) use(c Context) error {
	t.interrupted = c.Call
	if c.Registers == t.regs {
		return nil
	}
	t.regs = c.Registers
	return t.writeRegisters(&t.regs)
}

// beforeCall are the thread's registers set back to just before the system
// call that it sleeps in, as the kernel itself does it when no handler runs
// (arch_do_signal_or_restart, arch/x86/kernel/signal.c).
func (t *Thread) beforeCall() Registers {
	regs := t.regs
	if !t.interrupted.InSystemCall() {
		return regs
	}
	regs.Rip -= uint64(len(syscallInstruction))
	regs.Rax = regs.Orig_rax
	if t.interrupted.Restart == RestartRemainder {
		regs.Rax = unix.SYS_RESTART_SYSCALL
	}
	regs.Orig_rax = ^uint64(0)
	return regs
}

// returnsEINTRAfterStop are the calls that return EINTR after a mere stop
// (signal(7)). Those on sockets do when a time-out is set (sock_intr_errno,
// include/net/sock.h); had they transferred anything they would return that.
// A restarted TCP connect(2) keeps waiting for the same handshake; if that times
// out, it reports EALREADY instead of EINPROGRESS.
var returnsEINTRAfterStop = map[int]bool{
	unix.SYS_EPOLL_WAIT:      true,
	unix.SYS_EPOLL_PWAIT:     true,
	unix.SYS_EPOLL_PWAIT2:    true,
	unix.SYS_SEMOP:           true,
	unix.SYS_SEMTIMEDOP:      true,
	unix.SYS_RT_SIGTIMEDWAIT: true,
	unix.SYS_IO_GETEVENTS:    true,
	unix.SYS_IO_PGETEVENTS:   true,
	unix.SYS_READ:            true,
	unix.SYS_READV:           true,
	unix.SYS_WRITE:           true,
	unix.SYS_WRITEV:          true,
	unix.SYS_RECVFROM:        true,
	unix.SYS_RECVMSG:         true,
	unix.SYS_RECVMMSG:        true,
	unix.SYS_SENDTO:          true,
	unix.SYS_SENDMSG:         true,
	unix.SYS_SENDMMSG:        true,
	unix.SYS_SENDFILE:        true,
	unix.SYS_SPLICE:          true,
	unix.SYS_PREADV2:         true,
	unix.SYS_PWRITEV2:        true,
	unix.SYS_IO_URING_ENTER:  true,
	unix.SYS_CONNECT:         true,
	unix.SYS_ACCEPT:          true,
	unix.SYS_ACCEPT4:         true,
}

// waitsInterruptibly reports whether a thread sleeps in one of them, or has been
// woken from it to be frozen (/proc/PID/task/TID/syscall: number, arguments, ...).
func waitsInterruptibly(pid, tid int) bool {
	call, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/syscall", pid, tid))
	if err != nil || state(pid, tid) != 'S' {
		return false
	}
	number, _, _ := strings.Cut(string(call), " ")
	nr, err := strconv.Atoi(number)
	return err == nil && returnsEINTRAfterStop[nr]
}
