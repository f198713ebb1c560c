package source

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/marks"
)

// A callCase makes one listed system call after the baseline. The statements are run by scriptedProgram.
type callCase struct {
	number  int
	name    string
	before  string // runs before the baseline
	do      string // must use call or block
	cleanup string
	// shows reports whether the image has the effect of the call.
	shows func(*scripted, dumped) bool
	// unproven says that the snapshot must notice the call. Otherwise the process must stay proven.
	unproven bool
	// alone says that the case changes or checks something that a process has only once.
	alone bool
}

// Objects that the cases use.
const (
	withFile      = `f = os.open(DIR + b"file", os.O_RDWR | os.O_CREAT); os.pwrite(f, bytes(4 * PAGE), 0); `
	newThread     = `libc.pthread_create(ctypes.c_long(buf()), None, libc.pause, None)`
	bareThread    = `libc.clone(libc.syscall, ctypes.c_long(mapped() + 3 * PAGE), 0x50f00, ctypes.c_long(34))` // in pause, without rseq; syscall(3) reads above its stack
	withPipe      = `r, w = os.pipe(); `
	withPair      = `a, b = [s.detach() for s in socket.socketpair()]; os.write(b, bytes(64)); `
	withEpoll     = withPipe + `e = must(291, 0); `
	withMapped    = withFile + `at = must(9, 0, 4 * PAGE, 3, 2, f); `
	withMemory    = `at = mapped(); ctypes.memset(at, 1, 4 * PAGE); `
	withAddress   = `name = b"\1\0\0pagurus-test-%d-%d" % (pid, len(kept)); buf(); u = must(41, 1, 1); `
	withListener  = withAddress + `l = must(41, 1, 1); must(49, l, name, len(name)); must(50, l, 4); `
	withClient    = withListener + `must(42, u, name, len(name)); `
	withTerminal  = `master = os.open("/dev/ptmx", os.O_RDWR | os.O_NOCTTY); libc.unlockpt(master); libc.ptsname.restype = ctypes.c_char_p; tty = libc.ptsname(master); `
	withZombie    = "child = os.fork()\nif child == 0: os._exit(7)\nos.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT); "
	withSems      = `sems = must(64, 0, 1, 0o600); `
	withProcFile  = `p = os.open("/proc/self/oom_score_adj", os.O_WRONLY); `
	withAttribute = withFile + `os.setxattr(f, "trusted.a", b"1"); `
	removeSems    = `must(66, sems, 0, 0)`
)

// withUring creates an io_uring instance, whose first entry submit fills.
const withUring = `p = buf(); ring = must(425, 1, p); queues, entries = [must(9, 0, PAGE, 3, 1, ring, offset) for offset in (0, 1 << 28)]
def submit(op, fd, offset, address, length, flags=0):
    ctypes.memmove(entries, pack("B3xiQQII", op, fd, offset, address, length, flags), 32)
    ctypes.c_uint.from_address(queues + ctypes.c_uint.from_address(p + 44).value).value = 1 # the tail
`

func isKind(fd string, kind image.FileKind) func(*scripted, dumped) bool {
	return func(s *scripted, d dumped) bool { return s.file(d, fd).Kind == kind }
}

func movedTo(position int64) func(*scripted, dumped) bool {
	return func(s *scripted, d dumped) bool { return s.file(d, "f").Position == position }
}

// waits checks that the second thread is in the call, and that a temporary signal mask has not replaced its own.
func waits(s *scripted, d dumped) bool {
	return d.other.Call != nil && d.other.Call.Nr == s.value("NR") && d.other.SignalMask == d.main.SignalMask
}

func hasTimer(which int, armed bool, interval time.Duration) func(*scripted, dumped) bool {
	return func(_ *scripted, d dumped) bool {
		return slices.ContainsFunc(d.IntervalTimers, func(t image.IntervalTimer) bool {
			return t.Which == which && (t.Value > 0) == armed && t.Interval == int64(interval)
		})
	}
}

func mappingHas(holds func(image.Mapping) bool) func(*scripted, dumped) bool {
	return func(s *scripted, d dumped) bool { return holds(s.mapping(d, "at")) }
}

func hasScore(_ *scripted, d dumped) bool    { return d.OOMScoreAdj == 777 }
func hasTerminal(_ *scripted, d dumped) bool { return d.TTY != 0 }
func isAtRoot(_ *scripted, d dumped) bool    { return d.Cwd == "/" }
func noZombie(_ *scripted, d dumped) bool    { return len(d.Ended) == 0 }

func hasUndo(_ *scripted, d dumped) bool {
	return len(d.image.Semaphores) == 1 && slices.Equal(d.image.Semaphores[0].Undo, []image.SemaphoreUndo{{PID: d.PID, Value: -3}})
}

func mapsRenamed(s *scripted, d dumped) bool {
	m := s.mapping(d, "at")
	return m.Backing == image.BackingFile && d.image.Files[m.File].Path == fmt.Sprintf("%s/%d/renamed", s.dir, s.scope)
}

var mapsDeleted = mappingHas(func(m image.Mapping) bool { return m.Backing == image.BackingObject })

var callCases = slices.Concat(dataCalls, waitingCalls, signalCalls, queryCalls, fileCalls, descriptorCalls, memoryCalls)

var dataCalls = []callCase{
	{number: unix.SYS_READ, name: "read", before: withFile, do: `call(f, buf(), 4)`, shows: movedTo(4)},
	{number: unix.SYS_READ, name: "read from signalfd", alone: true, before: `f = must(289, -1, sigset(12), 8); os.kill(pid, 12)`, do: `call(f, buf(), 128)`, shows: func(_ *scripted, d dumped) bool { return len(d.Pending) == 0 }},
	{number: unix.SYS_WRITE, name: "write", before: withFile, do: `call(f, buf(), 4)`, shows: movedTo(4)},
	{number: unix.SYS_WRITE, name: "write comm", do: `put("/proc/self/comm", b"first"); put("/proc/self/task/%d/comm" % tid, b"a longer name")`, shows: func(_ *scripted, d dumped) bool {
		return d.main.Name == "first" && d.other.Name == "a longer name"
	}},
	{number: unix.SYS_WRITE, name: "write oom_score_adj", do: `put("/proc/self/oom_score_adj", b"777")`, shows: hasScore, unproven: true},
	{number: unix.SYS_WRITE, name: "write coredump_filter", do: `put("/proc/self/coredump_filter", b"0x5")`, shows: func(_ *scripted, d dumped) bool { return d.CoredumpFilter == 5 }, unproven: true},
	{number: unix.SYS_WRITE, name: "write timerslack_ns", do: `put("/proc/self/timerslack_ns", b"777")`, shows: func(_ *scripted, d dumped) bool { return d.main.TimerSlack == 777 }, unproven: true},
	{number: unix.SYS_WRITE, name: "write loginuid", do: `put("/proc/self/loginuid", b"777")`, shows: func(_ *scripted, d dumped) bool { return d.Login == 777 }, unproven: true},
	{number: unix.SYS_PREAD64, name: "pread64", before: withFile, do: `call(f, buf(), 4, 8)`},
	{number: unix.SYS_PWRITE64, name: "pwrite64", before: withMemory + `p = os.open("/proc/self/mem", os.O_RDWR)`, do: `call(p, buf(), 4, at); os.close(p)`},
	{number: unix.SYS_READV, name: "readv", before: withFile, do: `call(f, iov(), 1)`, shows: movedTo(4)},
	{number: unix.SYS_WRITEV, name: "writev", do: withProcFile + `call(p, pack("PN", buf(b"777"), 3), 1); os.close(p)`, shows: hasScore, unproven: true},
	{number: unix.SYS_PREADV, name: "preadv", before: withFile, do: `call(f, iov(), 1, 8)`},
	{number: unix.SYS_PWRITEV, name: "pwritev", before: withFile, do: `call(f, iov(), 1, 8 * PAGE)`},
	{number: unix.SYS_PREADV2, name: "preadv2", before: withFile, do: `call(f, iov(), 1, -1)`, shows: movedTo(4)},
	{number: unix.SYS_PWRITEV2, name: "pwritev2", do: withProcFile + `call(p, pack("PN", buf(b"777"), 3), 1, -1); os.close(p)`, shows: hasScore, unproven: true},
	{number: unix.SYS_SENDFILE, name: "sendfile", before: withFile + withPipe, do: `call(w, f, 0, 4)`, shows: movedTo(4)},
	{number: unix.SYS_SPLICE, name: "splice", before: withFile + withPipe, do: `call(f, 0, w, 0, 4)`, shows: movedTo(4)},
	{number: unix.SYS_LSEEK, name: "lseek", before: withFile, do: `call(f, 77, 0)`, shows: movedTo(77)},
	{number: unix.SYS_SENDTO, name: "sendto", before: withPair, do: `call(a, buf(), 4)`},
	{number: unix.SYS_RECVFROM, name: "recvfrom", before: withPair, do: `call(a, buf(), 4)`},
	{number: unix.SYS_SENDMSG, name: "sendmsg", before: withPair, do: `call(a, message())`},
	{
		number: unix.SYS_RECVMSG, name: "recvmsg with a descriptor", shows: isKind("got", image.FileRegular),
		before: withFile + withPair + `rights = pack("Niii4x", 20, 1, 1, f); m = pack("PIPNPNi4x", 0, 0, iov(), 1, rights, 24, 0); must(46, a, m)`,
		do:     `call(b, m); got = ctypes.c_int.from_address(rights + 16).value; assert got != f`,
	},
	{number: unix.SYS_SENDMMSG, name: "sendmmsg", before: withPair, do: `call(a, message(), 1)`},
	{number: unix.SYS_RECVMMSG, name: "recvmmsg", before: withPair, do: `call(a, message(), 1)`},
}

// Each of these returns once, and then waits through the dump.
var waitingCalls = []callCase{
	{number: unix.SYS_POLL, name: "poll", do: `call(0, 0, 1); block(0, 0, HOUR * 1000)`, shows: waits},
	{number: unix.SYS_PPOLL, name: "ppoll", do: `call(0, 0, seconds(0), sigset(1), 8); block(0, 0, seconds(HOUR), sigset(1), 8)`, shows: waits},
	{number: unix.SYS_SELECT, name: "select", do: `call(0, 0, 0, 0, seconds(0)); block(0, 0, 0, 0, seconds(HOUR))`, shows: waits},
	{number: unix.SYS_PSELECT6, name: "pselect6", do: `m = pack("PN", sigset(1), 8); call(0, 0, 0, 0, seconds(0), m); block(0, 0, 0, 0, seconds(HOUR), m)`, shows: waits},
	{number: unix.SYS_EPOLL_WAIT, name: "epoll_wait", before: withEpoll, do: `call(e, buf(), 1, 1); block(e, buf(), 1, -1)`, shows: waits},
	{number: unix.SYS_EPOLL_PWAIT, name: "epoll_pwait", before: withEpoll, do: `call(e, buf(), 1, 1, sigset(1), 8); block(e, buf(), 1, -1, sigset(1), 8)`, shows: waits},
	{number: unix.SYS_EPOLL_PWAIT2, name: "epoll_pwait2", before: withEpoll, do: `call(e, buf(), 1, seconds(0), sigset(1), 8); block(e, buf(), 1, 0, sigset(1), 8)`, shows: waits},
	{number: unix.SYS_FUTEX, name: "futex", do: `call(buf(), 134); block(buf(), 128, 0, seconds(HOUR)) # FUTEX_LOCK_PI, FUTEX_WAIT`, shows: waits},
	{number: unix.SYS_NANOSLEEP, name: "nanosleep", do: `call(seconds(0)); block(seconds(HOUR), buf())`, shows: waits},
	{number: unix.SYS_CLOCK_NANOSLEEP, name: "clock_nanosleep", do: `call(1, 0, seconds(0)); block(1, 0, seconds(HOUR), buf())`, shows: waits},
	{
		number: unix.SYS_RESTART_SYSCALL, name: "restart_syscall", alone: true, // the stop for the baseline interrupts poll
		before: withPipe + `polled = []; in_thread(lambda: polled.append(raw(7, pack("ihh", r, 1, 0), 1, HOUR * 1000)))`,
		do:     "while current(tid) == b'running': pass\nassert current(tid) == b'219'; made.add(NR); os.write(w, b'x'); in_thread(lambda: None); assert polled == [1]",
	},
	{number: unix.SYS_PAUSE, name: "pause", do: `block()`, shows: waits},
	{number: unix.SYS_SCHED_YIELD, name: "sched_yield", do: `call()`},
	{number: unix.SYS_WAIT4, name: "wait4", alone: true, before: withZombie, do: `call(child, buf(), 0, buf())`, shows: noZombie},
	{number: unix.SYS_WAITID, name: "waitid", alone: true, before: withZombie, do: `call(1, child, buf(), os.WEXITED)`, shows: noZombie},
	{number: unix.SYS_WAITID, name: "waitid with WNOWAIT", alone: true, before: withZombie, do: `call(1, child, buf(), os.WEXITED | os.WNOWAIT)`, shows: func(_ *scripted, d dumped) bool { return len(d.Ended) == 1 }},
	{number: unix.SYS_SEMOP, name: "semop", alone: true, before: withSems, do: `call(sems, pack("Hhh", 0, 3, 0x1000), 1)`, cleanup: removeSems, shows: hasUndo},
	{number: unix.SYS_SEMTIMEDOP, name: "semtimedop", alone: true, before: withSems, do: `call(sems, pack("Hhh", 0, 3, 0x1000), 1, seconds(1))`, cleanup: removeSems, shows: hasUndo},
	{number: unix.SYS_MEMBARRIER, name: "membarrier registration", do: `call(16)`, shows: func(_ *scripted, d dumped) bool { return d.Membarrier&16 != 0 }, unproven: true},
	{number: unix.SYS_MEMBARRIER, name: "membarrier", before: `must(NR, 16)`, do: `call(8)`},
}

var signalCalls = []callCase{
	{number: unix.SYS_RT_SIGPROCMASK, name: "rt_sigprocmask", alone: true, do: `call(2, sigset(1, 40), 0, 8)`, shows: func(_ *scripted, d dumped) bool {
		return d.main.SignalMask == signalBit(1)|signalBit(40)
	}},
	{number: unix.SYS_RT_SIGSUSPEND, name: "rt_sigsuspend", before: `signal.signal(12, lambda *_: None)`, do: `os.kill(pid, 12); call(sigset(), 8, error=4); block(sigset(1), 8)`, shows: waits},
	{number: unix.SYS_RT_SIGTIMEDWAIT, name: "rt_sigtimedwait", before: `os.kill(pid, 12)`, do: `call(sigset(12), 0, 0, 8); block(sigset(12), 0, 0, 8)`, shows: func(s *scripted, d dumped) bool {
		return waits(s, d) && len(d.Pending) == 0
	}},
	{number: unix.SYS_KILL, name: "kill", alone: true, do: `call(pid, 12)`, shows: func(_ *scripted, d dumped) bool { return hasSignal(d.Pending, unix.SIGUSR2) }},
	{
		number: unix.SYS_KILL, name: "kill with SA_RESETHAND", unproven: true,
		before: `libc.sysv_signal(10, libc.getpid)`, do: `call(pid, 10)`,
		shows: func(_ *scripted, d dumped) bool {
			return !slices.ContainsFunc(d.Actions, func(a image.SignalAction) bool { return a.Signal == int(unix.SIGUSR1) })
		},
	},
	{number: unix.SYS_TGKILL, name: "tgkill", do: `call(pid, tid, 12)`, shows: func(_ *scripted, d dumped) bool { return hasSignal(d.other.Pending, unix.SIGUSR2) }},
	{number: unix.SYS_SETITIMER, name: "setitimer", alone: true, do: `call(0, seconds(60, HOUR))`, shows: hasTimer(unix.ITIMER_REAL, true, time.Minute)},
	{number: unix.SYS_SETITIMER, name: "setitimer disarms", alone: true, before: `must(NR, 0, seconds(60, HOUR))`, do: `call(0, seconds(0, 0))`, shows: func(_ *scripted, d dumped) bool { return len(d.IntervalTimers) == 0 }},
	{
		number: unix.SYS_SETITIMER, name: "setitimer expires", alone: true, shows: hasTimer(unix.ITIMER_REAL, false, time.Hour),
		before: `in_thread(lambda: signal.pthread_sigmask(0, {14})); signal.pthread_sigmask(0, {14}); f = must(289, -1, sigset(14), 8)`,
		do:     `call(0, pack("4q", HOUR, 0, 0, 1)); must(7, pack("ihh", f, 1, 0), 1, -1); os.close(f)`,
	},
	{number: unix.SYS_SETITIMER, name: "setitimer virtual", do: `call(1, seconds(60, HOUR))`, shows: hasTimer(unix.ITIMER_VIRTUAL, true, time.Minute), unproven: true},
	{number: unix.SYS_SETITIMER, name: "setitimer prof", do: `call(2, seconds(60, HOUR))`, shows: hasTimer(unix.ITIMER_PROF, true, time.Minute), unproven: true},
	{number: unix.SYS_SETITIMER, name: "setitimer virtual interval only", do: `call(1, seconds(60, 0))`, shows: hasTimer(unix.ITIMER_VIRTUAL, false, time.Minute), unproven: true},
	{number: unix.SYS_SETITIMER, name: "setitimer prof interval only", do: `call(2, seconds(60, 0))`, shows: hasTimer(unix.ITIMER_PROF, false, time.Minute), unproven: true},
	{number: unix.SYS_ALARM, name: "alarm", alone: true, do: `call(HOUR)`, shows: hasTimer(unix.ITIMER_REAL, true, 0)},
	{number: unix.SYS_TKILL, name: "tkill", do: `call(tid, 12)`, alone: true, shows: func(_ *scripted, d dumped) bool { return hasSignal(d.other.Pending, unix.SIGUSR2) }},
	{number: unix.SYS_PIDFD_SEND_SIGNAL, name: "pidfd_send_signal", before: `f = must(434, pid)`, do: `call(f, 12)`, alone: true, shows: func(_ *scripted, d dumped) bool { return hasSignal(d.Pending, unix.SIGUSR2) }},
	{number: unix.SYS_RT_SIGACTION, name: "rt_sigaction", do: `call(10, pack("4Q", 1, 0, 0, 0), 0, 8)`, unproven: true},
	{number: unix.SYS_RT_SIGACTION, name: "rt_sigaction undone", do: `old = buf(); call(10, pack("4Q", 1, 0, 0, 0), old, 8); call(10, old, 0, 8)`},
}

var queryCalls = []callCase{
	{number: unix.SYS_GETPID, name: "getpid", do: `call()`},
	{number: unix.SYS_GETTID, name: "gettid", do: `call()`},
	{number: unix.SYS_GETPPID, name: "getppid", do: `call()`},
	{number: unix.SYS_GETUID, name: "getuid", do: `call()`},
	{number: unix.SYS_GETEUID, name: "geteuid", do: `call()`},
	{number: unix.SYS_GETGID, name: "getgid", do: `call()`},
	{number: unix.SYS_GETEGID, name: "getegid", do: `call()`},
	{number: unix.SYS_GETRUSAGE, name: "getrusage", do: `call(0, buf())`},
	{number: unix.SYS_TIMES, name: "times", do: `call(buf())`},
	{number: unix.SYS_SYSINFO, name: "sysinfo", do: `call(buf())`},
	{number: unix.SYS_UNAME, name: "uname", do: `call(buf())`},
	{number: unix.SYS_GETCPU, name: "getcpu", do: `call(buf(), buf())`},
	{number: unix.SYS_SCHED_GETAFFINITY, name: "sched_getaffinity", do: `call(0, 512, buf())`},
	{number: unix.SYS_CLOCK_GETTIME, name: "clock_gettime", do: `call(2, buf())`},
	{number: unix.SYS_GETTIMEOFDAY, name: "gettimeofday", do: `call(buf(), buf())`},
	{number: unix.SYS_TIME, name: "time", do: `call(buf())`},
	{number: unix.SYS_GETRANDOM, name: "getrandom", do: `call(buf(), 16)`},
	{number: unix.SYS_GETCWD, name: "getcwd", do: `call(buf(), 512)`},
	{number: unix.SYS_GETPGRP, name: "getpgrp", do: `call()`},
	{number: unix.SYS_GETPGID, name: "getpgid", do: `call(0)`},
	{number: unix.SYS_GETSID, name: "getsid", do: `call(0)`},
	{number: unix.SYS_GETGROUPS, name: "getgroups", do: `call(0)`},
	{number: unix.SYS_GETRESUID, name: "getresuid", do: `call(buf(), buf(), buf())`},
	{number: unix.SYS_GETRESGID, name: "getresgid", do: `call(buf(), buf(), buf())`},
	{number: unix.SYS_CAPGET, name: "capget", do: `call(pack("Ii", 0x20080522, 0), buf())`},
	{number: unix.SYS_GETRLIMIT, name: "getrlimit", do: `call(7, buf())`},
	{number: unix.SYS_GETPRIORITY, name: "getpriority", do: `call(0, 0)`},
	{number: unix.SYS_IOPRIO_GET, name: "ioprio_get", do: `call(1, 0)`},
	{number: unix.SYS_SCHED_GETPARAM, name: "sched_getparam", do: `call(0, buf())`},
	{number: unix.SYS_SCHED_GETSCHEDULER, name: "sched_getscheduler", do: `call(0)`},
	{number: unix.SYS_SCHED_GETATTR, name: "sched_getattr", do: `call(0, buf(), 56)`},
	{number: unix.SYS_SCHED_GET_PRIORITY_MAX, name: "sched_get_priority_max", do: `call(1)`},
	{number: unix.SYS_SCHED_GET_PRIORITY_MIN, name: "sched_get_priority_min", do: `call(1)`},
	{number: unix.SYS_CLOCK_GETRES, name: "clock_getres", do: `call(1, buf())`},
	{number: unix.SYS_GETITIMER, name: "getitimer", do: `call(0, buf())`},
	{number: unix.SYS_RT_SIGPENDING, name: "rt_sigpending", do: `call(buf(), 8)`},
	{number: unix.SYS_MINCORE, name: "mincore", do: `call(mapped(), PAGE, buf())`},
	{number: unix.SYS_PRCTL, name: "prctl PR_GET_NAME", do: `call(16, buf())`},
	{number: unix.SYS_PRCTL, name: "prctl PR_SET_NAME", do: `call(15, b"named")`, alone: true, shows: func(_ *scripted, d dumped) bool { return d.main.Name == "named" }},
	{number: unix.SYS_PRLIMIT64, name: "prlimit64", do: `call(0, 7, pack("QQ", 777, 777))`, unproven: true},
	{number: unix.SYS_PRLIMIT64, name: "prlimit64 reads", do: `call(0, 7, 0, buf())`},
}

var fileCalls = []callCase{
	{number: unix.SYS_OPEN, name: "open", do: `f = call(DIR + b"new", os.O_RDWR | os.O_CREAT, 0o600)`, shows: isKind("f", image.FileRegular)},
	{number: unix.SYS_OPEN, name: "open a terminal", before: withTerminal, do: `call(tty, os.O_RDWR)`, shows: hasTerminal, unproven: true},
	{number: unix.SYS_OPENAT, name: "openat", do: `f = call(CWD, b".", os.O_DIRECTORY)`, shows: isKind("f", image.FileDirectory)},
	{number: unix.SYS_OPENAT, name: "openat a terminal", before: withTerminal, do: `call(CWD, tty, os.O_RDWR)`, shows: hasTerminal, unproven: true},
	{number: unix.SYS_STAT, name: "stat", do: `call(b".", buf())`},
	{number: unix.SYS_FSTAT, name: "fstat", do: `call(0, buf())`},
	{number: unix.SYS_LSTAT, name: "lstat", do: `call(b".", buf())`},
	{number: unix.SYS_NEWFSTATAT, name: "newfstatat", do: `call(CWD, b".", buf())`},
	{number: unix.SYS_STATX, name: "statx", do: `call(CWD, b".", 0, 0xfff, buf())`},
	{number: unix.SYS_STATFS, name: "statfs", do: `call(b".", buf())`},
	{number: unix.SYS_FSTATFS, name: "fstatfs", do: `call(0, buf())`},
	{number: unix.SYS_ACCESS, name: "access", do: `call(b".", 7)`},
	{number: unix.SYS_FACCESSAT, name: "faccessat", do: `call(CWD, b".", 7)`},
	{number: unix.SYS_FACCESSAT2, name: "faccessat2", do: `call(CWD, b".", 7, 0x200)`},
	{number: unix.SYS_READLINK, name: "readlink", do: `call(b"/proc/self/exe", buf(), 512)`},
	{number: unix.SYS_READLINKAT, name: "readlinkat", do: `call(CWD, b"/proc/self/exe", buf(), 512)`},
	{number: unix.SYS_GETDENTS64, name: "getdents64", before: `f = os.open(".", 0)`, do: `call(f, buf(), 512)`, shows: func(s *scripted, d dumped) bool { return s.file(d, "f").Position != 0 }},
	{number: unix.SYS_FSYNC, name: "fsync", before: withFile, do: `call(f)`},
	{number: unix.SYS_FDATASYNC, name: "fdatasync", before: withFile, do: `call(f)`},
	{number: unix.SYS_SYNC_FILE_RANGE, name: "sync_file_range", before: withFile, do: `call(f, 0, 0, 7)`},
	{number: unix.SYS_FADVISE64, name: "fadvise64", before: withMapped, do: `call(f, 0, 0, os.POSIX_FADV_DONTNEED)`},
	{number: unix.SYS_FTRUNCATE, name: "ftruncate", before: withMapped, do: `call(f, PAGE)`},
	{number: unix.SYS_FALLOCATE, name: "fallocate", before: withMapped, do: `call(f, 3, 0, PAGE) # punches a hole`},
	{number: unix.SYS_RENAME, name: "rename", before: withMapped, do: `call(DIR + b"file", DIR + b"renamed")`, shows: mapsRenamed},
	{number: unix.SYS_RENAMEAT, name: "renameat", before: withMapped, do: `call(CWD, DIR + b"file", CWD, DIR + b"renamed")`, shows: mapsRenamed},
	{number: unix.SYS_UNLINK, name: "unlink", before: withMapped, do: `call(DIR + b"file")`, shows: mapsDeleted},
	{number: unix.SYS_UNLINKAT, name: "unlinkat", before: withMapped, do: `call(CWD, DIR + b"file")`, shows: mapsDeleted},
	{number: unix.SYS_UNLINKAT, name: "unlinkat the working directory", alone: true, before: `os.mkdir("d"); os.chdir("d")`, do: `call(CWD, b"../d", 0x200)`, shows: func(_ *scripted, d dumped) bool { return d.CwdRemoved != nil }},
	{number: unix.SYS_CREAT, name: "creat", do: `f = call(DIR + b"new", 0o600)`, shows: isKind("f", image.FileRegular)},
	{number: unix.SYS_OPENAT2, name: "openat2", do: `f = call(CWD, b".", buf(), 24)`, shows: isKind("f", image.FileDirectory)},
	{number: unix.SYS_GETDENTS, name: "getdents", before: `f = os.open(".", 0)`, do: `call(f, buf(), 512)`},
	{number: unix.SYS_TRUNCATE, name: "truncate", before: withMapped, do: `call(DIR + b"file", PAGE)`},
	{number: unix.SYS_READAHEAD, name: "readahead", before: withFile, do: `call(f, 0, PAGE)`},
	{number: unix.SYS_SYNCFS, name: "syncfs", before: withPipe, do: `call(r)`},
	{number: unix.SYS_MSYNC, name: "msync", before: withMapped, do: `call(at, PAGE, 4)`},
	{number: unix.SYS_COPY_FILE_RANGE, name: "copy_file_range", before: withFile, do: `call(f, 0, f, pack("q", PAGE), 4)`, shows: movedTo(4)},
	{number: unix.SYS_TEE, name: "tee", before: withPipe + `os.write(w, b"x")`, do: `call(r, os.pipe()[1], 1)`},
	{number: unix.SYS_MKDIR, name: "mkdir", do: `call(DIR + b"new", 0o700)`},
	{number: unix.SYS_MKDIRAT, name: "mkdirat", do: `call(CWD, DIR + b"new", 0o700)`},
	{number: unix.SYS_RMDIR, name: "rmdir", before: `os.mkdir(DIR + b"new")`, do: `call(DIR + b"new")`},
	{number: unix.SYS_MKNODAT, name: "mknodat", do: `call(CWD, DIR + b"new", 0o10600)`},
	{number: unix.SYS_LINK, name: "link", before: withMapped, do: `call(DIR + b"file", DIR + b"new")`},
	{number: unix.SYS_LINKAT, name: "linkat", before: withMapped, do: `call(CWD, DIR + b"file", CWD, DIR + b"new")`},
	{number: unix.SYS_SYMLINK, name: "symlink", do: `call(b"x", DIR + b"new")`},
	{number: unix.SYS_SYMLINKAT, name: "symlinkat", do: `call(b"x", CWD, DIR + b"new")`},
	{number: unix.SYS_RENAMEAT2, name: "renameat2", before: withMapped, do: `call(CWD, DIR + b"file", CWD, DIR + b"renamed", 1)`, shows: mapsRenamed},
	{number: unix.SYS_CHMOD, name: "chmod", before: withMapped, do: `call(DIR + b"file", 0o640)`},
	{number: unix.SYS_FCHMOD, name: "fchmod", before: withMapped, do: `call(f, 0o640)`},
	{number: unix.SYS_FCHMODAT, name: "fchmodat", before: withMapped, do: `call(CWD, DIR + b"file", 0o640)`},
	{number: unix.SYS_CHOWN, name: "chown", before: withMapped, do: `call(DIR + b"file", 7, 7)`},
	{number: unix.SYS_LCHOWN, name: "lchown", before: withMapped, do: `call(DIR + b"file", 7, 7)`},
	{number: unix.SYS_FCHOWN, name: "fchown", before: withMapped, do: `call(f, 7, 7)`},
	{number: unix.SYS_FCHOWNAT, name: "fchownat", before: withMapped, do: `call(CWD, DIR + b"file", 7, 7)`},
	{number: unix.SYS_UTIME, name: "utime", before: withMapped, do: `call(DIR + b"file", 0)`},
	{number: unix.SYS_UTIMES, name: "utimes", before: withMapped, do: `call(DIR + b"file", 0)`},
	{number: unix.SYS_UTIMENSAT, name: "utimensat", before: withMapped, do: `call(f, 0, 0)`},
	{number: unix.SYS_GETXATTR, name: "getxattr", before: withAttribute, do: `call(DIR + b"file", b"trusted.a", buf(), 8)`},
	{number: unix.SYS_LISTXATTR, name: "listxattr", before: withAttribute, do: `call(DIR + b"file", buf(), 512)`},
	{number: unix.SYS_SETXATTR, name: "setxattr", before: withAttribute, do: `call(DIR + b"file", b"trusted.a", b"2", 1)`},
	{number: unix.SYS_REMOVEXATTR, name: "removexattr", before: withAttribute, do: `call(DIR + b"file", b"trusted.a")`},
	{number: unix.SYS_LGETXATTR, name: "lgetxattr", before: withAttribute, do: `call(DIR + b"file", b"trusted.a", buf(), 8)`},
	{number: unix.SYS_LLISTXATTR, name: "llistxattr", before: withAttribute, do: `call(DIR + b"file", buf(), 512)`},
	{number: unix.SYS_LSETXATTR, name: "lsetxattr", before: withAttribute, do: `call(DIR + b"file", b"trusted.a", b"2", 1)`},
	{number: unix.SYS_LREMOVEXATTR, name: "lremovexattr", before: withAttribute, do: `call(DIR + b"file", b"trusted.a")`},
	{number: unix.SYS_FGETXATTR, name: "fgetxattr", before: withAttribute, do: `call(f, b"trusted.a", buf(), 8)`},
	{number: unix.SYS_FLISTXATTR, name: "flistxattr", before: withAttribute, do: `call(f, buf(), 512)`},
	{number: unix.SYS_FSETXATTR, name: "fsetxattr", before: withAttribute, do: `call(f, b"trusted.a", b"2", 1)`},
	{number: unix.SYS_FREMOVEXATTR, name: "fremovexattr", before: withAttribute, do: `call(f, b"trusted.a")`},
	{number: unix.SYS_CHDIR, name: "chdir", do: `call(b"/")`, alone: true, shows: isAtRoot},
	{number: unix.SYS_FCHDIR, name: "fchdir", before: `f = os.open("/", 0)`, do: `call(f)`, alone: true, shows: isAtRoot},
	{number: unix.SYS_UMASK, name: "umask", do: `call(0o71)`, alone: true, shows: func(_ *scripted, d dumped) bool { return d.Umask == 0o71 }},
}

var descriptorCalls = []callCase{
	{number: unix.SYS_CLOSE, name: "close", alone: true, before: withFile, do: `call(f)`, shows: isKind("f", "")},
	{
		number: unix.SYS_CLOSE, name: "close hangs up the terminal", unproven: true, shows: func(_ *scripted, d dumped) bool { return d.TTY == 0 },
		before: withTerminal + `signal.signal(1, signal.SIG_IGN); f = os.open(tty, os.O_RDWR)`, do: `call(f); call(master)`,
	},
	{number: unix.SYS_DUP, name: "dup", before: withFile, do: `g = call(f)`, shows: isKind("g", image.FileRegular)},
	{number: unix.SYS_DUP2, name: "dup2", before: withFile + `g = os.eventfd(0)`, do: `call(f, g)`, shows: isKind("g", image.FileRegular)},
	{number: unix.SYS_DUP3, name: "dup3", before: withFile, do: `call(f, 700, os.O_CLOEXEC)`, shows: isKind("700", image.FileRegular)},
	{number: unix.SYS_FCNTL, name: "fcntl F_SETOWN", before: withPipe, do: `call(r, 8, pid); call(r, 10, 12); call(r, 4, os.O_ASYNC)`, shows: func(s *scripted, d dumped) bool { return s.file(d, "r").Owner != nil }},
	{number: unix.SYS_FCNTL, name: "fcntl F_SETLK", before: withFile, do: `call(f, 6, pack("hhqqi4x", 1, 0, 0, 9, 0))`, shows: func(_ *scripted, d dumped) bool { return len(d.Locks) == 1 }},
	{number: unix.SYS_FLOCK, name: "flock", before: withFile, do: `call(f, 2)`, shows: func(s *scripted, d dumped) bool { return len(s.file(d, "f").Locks) == 1 }},
	{number: unix.SYS_PIPE2, name: "pipe2", do: `p = buf(); call(p)`, shows: isKind("ctypes.c_int.from_address(p).value", image.FilePipe)},
	{number: unix.SYS_EVENTFD2, name: "eventfd2", do: `f = call(7, 1)`, shows: isKind("f", image.FileEvent)},
	{number: unix.SYS_EPOLL_CREATE1, name: "epoll_create1", do: `f = call()`, shows: isKind("f", image.FileEpoll)},
	{number: unix.SYS_EPOLL_CTL, name: "epoll_ctl", before: withEpoll, do: `call(e, 1, r, pack("=IQ", 1, 7))`, shows: func(s *scripted, d dumped) bool { return len(s.file(d, "e").Epoll) == 1 }},
	{number: unix.SYS_TIMERFD_SETTIME, name: "timerfd_settime", before: `f = must(283, 1)`, do: `call(f, 0, seconds(60, HOUR))`, shows: func(s *scripted, d dumped) bool { return s.file(d, "f").Timer.Value > 0 }},
	{number: unix.SYS_SOCKET, name: "socket", do: `f = call(1, 2)`, shows: isKind("f", image.FileSocket)},
	{number: unix.SYS_SOCKETPAIR, name: "socketpair", do: `p = buf(); call(1, 1, 0, p)`, shows: isKind("ctypes.c_int.from_address(p).value", image.FileSocket)},
	{number: unix.SYS_BIND, name: "bind", before: withAddress, do: `call(u, name, len(name))`},
	{number: unix.SYS_CONNECT, name: "connect", before: withListener, do: `call(u, name, len(name)); must(43, l)`},
	{number: unix.SYS_ACCEPT, name: "accept", before: withClient, do: `f = call(l)`, shows: isKind("f", image.FileSocket)},
	{number: unix.SYS_ACCEPT4, name: "accept4", before: withClient, do: `f = call(l, 0, 0, os.O_NONBLOCK)`, shows: isKind("f", image.FileSocket)},
	{number: unix.SYS_SHUTDOWN, name: "shutdown", before: withPair, do: `call(a, 2)`},
	{number: unix.SYS_GETSOCKNAME, name: "getsockname", before: withPair, do: `call(a, buf(), pack("i", 128))`},
	{number: unix.SYS_GETPEERNAME, name: "getpeername", before: withPair, do: `call(a, buf(), pack("i", 128))`},
	{number: unix.SYS_GETSOCKOPT, name: "getsockopt", before: withPair, do: `call(a, 1, socket.SO_ERROR, buf(), pack("i", 4))`},
	{number: unix.SYS_SETSOCKOPT, name: "setsockopt", before: withPair, do: `call(a, 1, socket.SO_PASSCRED, pack("i", 1), 4)`},
	{number: unix.SYS_IOCTL, name: "ioctl FIONREAD", before: withPair, do: `call(a, 0x541b, buf())`},
	{number: unix.SYS_IOCTL, name: "ioctl FIONBIO", before: withPipe, do: `call(r, 0x5421, pack("i", 1))`, shows: func(s *scripted, d dumped) bool { return s.file(d, "r").Flags&unix.O_NONBLOCK != 0 }},
	{number: unix.SYS_IOCTL, name: "ioctl TCGETS", alone: true, before: withTerminal, do: `call(master, 0x5401, buf())`},
	{number: unix.SYS_IOCTL, name: "unlisted ioctl", before: withPipe, do: `call(r, 0x5452, buf()) # FIOASYNC`, unproven: true},
	{number: unix.SYS_PIPE, name: "pipe", do: `call(buf())`},
	{number: unix.SYS_EVENTFD, name: "eventfd", do: `f = call(7)`, shows: isKind("f", image.FileEvent)},
	{number: unix.SYS_EPOLL_CREATE, name: "epoll_create", do: `f = call(1)`, shows: isKind("f", image.FileEpoll)},
	{number: unix.SYS_TIMERFD_CREATE, name: "timerfd_create", do: `f = call(1)`, shows: isKind("f", image.FileTimer)},
	{number: unix.SYS_TIMERFD_GETTIME, name: "timerfd_gettime", before: `f = must(283, 1)`, do: `call(f, buf())`},
	{number: unix.SYS_SIGNALFD4, name: "signalfd4", do: `f = call(-1, sigset(1), 8)`, shows: isKind("f", image.FileSignal)},
	{number: unix.SYS_MEMFD_CREATE, name: "memfd_create", do: `f = call(b"x")`, shows: isKind("f", image.FileObject)},
	{number: unix.SYS_PIDFD_OPEN, name: "pidfd_open", do: `f = call(pid)`, shows: isKind("f", image.FileProcess)},
	{number: unix.SYS_INOTIFY_INIT1, name: "inotify_init1", do: `f = call()`, shows: isKind("f", image.FileInotify)},
	{number: unix.SYS_INOTIFY_ADD_WATCH, name: "inotify_add_watch", before: `f = must(294)`, do: `call(f, DIR, 2)`},
	{number: unix.SYS_INOTIFY_RM_WATCH, name: "inotify_rm_watch", before: `f = must(294); w = must(254, f, DIR, 2)`, do: `call(f, w); os.read(f, 64)`},
	{number: unix.SYS_LISTEN, name: "listen", before: withListener, do: `call(l, 9)`},
	{number: unix.SYS_SEMCTL, name: "semctl", before: withSems, do: `call(sems, 0, 16, 3)`, alone: true, cleanup: removeSems},
	{number: unix.SYS_IOCTL, name: "ioctl FIOCLEX", before: withPipe, do: `call(r, 0x5451)`},
	{number: unix.SYS_IOCTL, name: "ioctl FIONCLEX", before: withPipe, do: `call(r, 0x5450)`},
	{number: unix.SYS_IOCTL, name: "ioctl SIOCOUTQ", before: withPair, do: `call(a, 0x5411, buf())`},
	{number: unix.SYS_IOCTL, name: "ioctl TIOCGWINSZ", before: withPipe, do: `call(r, 0x5413, buf(), error=25)`},
	{number: unix.SYS_IOCTL, name: "ioctl TCGETS2", before: withPipe, do: `call(r, 0x802c542a, buf(), error=25)`},
}

var memoryCalls = []callCase{
	{number: unix.SYS_MMAP, name: "mmap", do: `at = call(0, PAGE, 1, 0x2022, -1) # MAP_LOCKED`, shows: mappingHas(func(m image.Mapping) bool { return m.Flags&image.FlagLocked != 0 })},
	{number: unix.SYS_MMAP, name: "mmap shared", before: withFile + withMemory, do: `call(at, 4 * PAGE, 3, 0x11, f) # MAP_FIXED`, shows: mappingHas(func(m image.Mapping) bool { return m.Shared })},
	{number: unix.SYS_MUNMAP, name: "munmap", alone: true, before: withMemory, do: `call(at, PAGE)`, shows: mappingHas(func(m image.Mapping) bool { return m.End == 0 })},
	{number: unix.SYS_MPROTECT, name: "mprotect", before: withMapped, do: `call(at, 4 * PAGE, 1)`, shows: mappingHas(func(m image.Mapping) bool { return m.Prot == unix.PROT_READ })},
	{ // allocates a protection key, if the processor has them
		number: unix.SYS_MPROTECT, name: "mprotect execute-only", alone: true, before: withMemory, do: `call(at, PAGE, 4)`,
		shows: mappingHas(func(m image.Mapping) bool { return m.Prot == unix.PROT_EXEC }),
	},
	{
		number: unix.SYS_MMAP, name: "mmap execute-only", alone: true, do: `at = call(0, PAGE, 4, 0x22, -1)`,
		shows: mappingHas(func(m image.Mapping) bool { return m.Prot == unix.PROT_EXEC }),
	},
	{number: unix.SYS_BRK, name: "brk", alone: true, do: `libc.sbrk.restype = ctypes.c_long; libc.sbrk(PAGE + 8); end = call(libc.sbrk(0))`, shows: func(s *scripted, d dumped) bool { return d.Memory.Marks.Brk == uint64(s.value("end")) }},
	{number: unix.SYS_MREMAP, name: "mremap", before: withMapped, do: `at = call(at, 4 * PAGE, 4 * PAGE, 3, mapped())`, shows: mappingHas(func(m image.Mapping) bool { return m.Backing == image.BackingFile })},
	{number: unix.SYS_MADVISE, name: "madvise MADV_DONTNEED", before: withMemory, do: `call(at, PAGE, 4)`},
	{number: unix.SYS_MADVISE, name: "madvise MADV_FREE", before: withMemory, do: `call(at, PAGE, 8)`},
	{number: unix.SYS_MADVISE, name: "madvise MADV_DONTFORK", before: withMapped, do: `call(at, 4 * PAGE, 10)`, shows: mappingHas(func(m image.Mapping) bool { return m.Flags&image.FlagDontFork != 0 })},
	{
		number: unix.SYS_PRCTL, name: "prctl PR_SET_VMA", // EINVAL without CONFIG_ANON_VMA_NAME
		before: withMemory + `error = -raw(NR, 0x53564d41, 0, at, PAGE, 0); assert error in (0, 22)`, do: `call(0x53564d41, 0, at, PAGE, b"named", error=error)`,
		shows: func(s *scripted, d dumped) bool { return (s.mapping(d, "at").Name != "") == (s.value("error") == 0) },
	},
	{number: unix.SYS_SET_ROBUST_LIST, name: "set_robust_list", alone: true, do: `call(PAGE, 24)`, shows: func(_ *scripted, d dumped) bool { return d.main.RobustList == 4096 }},
	{number: unix.SYS_SIGALTSTACK, name: "sigaltstack", alone: true, do: `call(pack("3Q", mapped(16), 0, 16 * PAGE))`, shows: func(_ *scripted, d dumped) bool { return d.main.AltStack.Bytes == 16*4096 }},
	{
		number: unix.SYS_RSEQ, name: "rseq", alone: true, shows: func(_ *scripted, d dumped) bool { return d.main.Rseq.Signature == 7 },
		do: `raw(NR, _thread.get_ident() + ctypes.c_long.in_dll(libc, "__rseq_offset").value, 32, 1, 0x53053053); call(mapped(), 32, 0, 7)`,
	},
	{number: unix.SYS_FORK, name: "fork", alone: true, do: `os.waitid(os.P_PID, call() or os._exit(0), os.WEXITED | os.WNOWAIT)`, shows: hasZombie},
	{number: unix.SYS_CLONE, name: "clone a process", alone: true, do: `os.waitid(os.P_PID, call(17) or os._exit(0), os.WEXITED | os.WNOWAIT)`, shows: hasZombie},
	{
		number: unix.SYS_CLONE, name: "clone a thread", alone: true, shows: hasThreads(4),
		before: bareThread, do: `made.add(NR); ` + bareThread,
	},
	{number: unix.SYS_CLONE3, name: "pthread_create", alone: true, do: `made.add(NR); ` + newThread, shows: hasThreads(3)},
	{number: unix.SYS_CLONE3, name: "a thread replaces the second", alone: true, do: `made.add(NR); in_thread(_thread.exit); ` + newThread + "\nwhile raw(234, pid, tid) == 0: pass", shows: hasThreads(2)},
	{
		number: unix.SYS_CLONE3, name: "a thread does not inherit the parent-death signal", unproven: true, shows: hasThreads(3),
		before: `must(157, 1, 23); in_thread(lambda: must(157, 1, 23))`, do: `made.add(NR); ` + newThread,
	},
	{
		number: unix.SYS_CLONE3, name: "a thread inherits from the second", alone: true,
		before: `in_thread(lambda: (must(157, 38, 1), os.nice(3)))`, do: `made.add(NR); in_thread(lambda: ` + newThread + `); in_thread(lambda: None)`, // which waits for the first
		shows: func(_ *scripted, d dumped) bool {
			return len(d.Threads) == 3 && d.other.Credentials.NoNewPrivs && d.other.Scheduling != d.main.Scheduling
		},
	},
	{number: unix.SYS_CLONE3, name: "posix_spawn", unproven: true, do: `made.add(NR); os.waitpid(os.posix_spawn("/bin/true", ["true"], {}), 0)`},
	{number: unix.SYS_PRCTL, name: "unlisted prctl", do: `call(38, 1)`, shows: func(_ *scripted, d dumped) bool { return d.main.Credentials.NoNewPrivs }, unproven: true},
	{number: unix.SYS_MLOCK, name: "mlock", before: withMapped, do: `call(at, PAGE)`, shows: mappingHas(func(m image.Mapping) bool { return m.Flags&image.FlagLocked != 0 })},
	{number: unix.SYS_MUNLOCK, name: "munlock", before: withMapped + `must(149, at, PAGE)`, do: `call(at, PAGE)`, shows: mappingHas(func(m image.Mapping) bool { return m.Flags&image.FlagLocked == 0 })},
	{number: unix.SYS_IO_URING_ENTER, name: "io_uring_enter with epoll_ctl", before: withEpoll + withUring, do: `submit(29, e, r, pack("=IQ", 1, 7), 1); call(ring, 1, 1, 1)`, alone: true, shows: func(s *scripted, d dumped) bool { return len(s.file(d, "e").Epoll) == 1 }},
	{number: unix.SYS_IO_URING_ENTER, name: "io_uring_enter waits", before: withUring, do: `block(ring, 0, 1, 1, sigset(1), 8)`, shows: waits},
	{number: unix.SYS_IO_URING_ENTER, name: "io_uring_enter with a pending poll", before: withPipe + withUring, do: `submit(6, r, 0, 0, 0, 1); call(ring, 1)`, unproven: true, shows: func(s *scripted, d dumped) bool { return len(s.file(d, "ring").Ring.Polls) == 1 }},
	{number: unix.SYS_IO_URING_ENTER, name: "io_uring_enter with madvise", before: withMapped + withUring, do: `submit(25, -1, 0, at, 4 * PAGE, 10); call(ring, 1, 1, 1)`, unproven: true, shows: mappingHas(func(m image.Mapping) bool { return m.Flags&image.FlagDontFork != 0 })},
}

func hasZombie(_ *scripted, d dumped) bool { return len(d.Ended) == 1 }

func hasThreads(n int) func(*scripted, dumped) bool {
	return func(_ *scripted, d dumped) bool { return len(d.Threads) == n }
}

// After each call that marks lists, the fast path gives the same image as a full dump.
func TestHarmlessCalls(t *testing.T) {
	for _, number := range marks.Listed() {
		if !slices.ContainsFunc(callCases, func(c callCase) bool { return c.number == number }) {
			t.Errorf("system call %d is listed as harmless, but has no case", number)
		}
	}
	h := newProvingHost(t)
	for _, group := range groupCalls() {
		t.Run(group[0].name, func(t *testing.T) {
			t.Parallel()
			testCalls(t, h, group)
		})
	}
}

// groupCalls gives each case its own process. Under -short, cases that cannot hide each other's effects share one.
func groupCalls() (groups [][]callCase) {
	const most = 16
	var shared []callCase
	for _, c := range callCases {
		if testing.Short() && !c.alone && !c.unproven && !strings.Contains(c.do, "block(") {
			shared = append(shared, c)
		} else {
			groups = append(groups, []callCase{c})
		}
	}
	return slices.AppendSeq(groups, slices.Chunk(shared, most))
}

func testCalls(t *testing.T, h *Host, group []callCase) {
	runtime.LockOSThread() // a tracer could otherwise end this thread, which sends its child the parent-death signal
	defer runtime.UnlockOSThread()
	s := startScripted(t)
	for i, c := range group {
		s.scope = i
		s.run(fmt.Sprintf("NR, DIR = %d, b'%s/%d/'; os.mkdir(DIR)\n%s", c.number, s.dir, i, c.before))
		t.Cleanup(func() {
			s.scope = i
			s.run(c.cleanup)
		})
	}
	s.takeBaseline(h)
	for i, c := range group {
		if s.scope = i; s.run("made.clear()\n"+c.do+"\nreply = NR in made") != 1 {
			t.Fatalf("%s: the case does not make its call", c.name)
		}
	}
	d := s.compareDumps()
	if proven := d.provenCount == 1; proven == group[0].unproven {
		t.Errorf("proven is %v", proven)
	}
	for i, c := range group {
		if s.scope = i; c.shows != nil && !c.shows(s, d) {
			t.Errorf("%s: the image lacks the effect of the call", c.name)
		}
	}
}
