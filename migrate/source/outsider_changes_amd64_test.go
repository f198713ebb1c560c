package source

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/parasite"
)

// An outsiderCase changes a process after its baseline, without a system call of that process.
type outsiderCase struct {
	name   string
	before string // Python statements
	change func(*scripted)
	shows  func(*scripted, dumped) bool
	// proven says that the process must stay proven, because every dump reads this state.
	proven bool
}

// withChild starts a process that waits, and whose ID is in the variable "child".
const withChild = "child = os.fork()\nwhile child == 0: signal.pause()\n"

var outsiderCases = slices.Concat(schedulingChanges, procChanges, signalChanges, tracerChanges, memoryChanges, familyChanges)

// setAttr changes the scheduling of the second thread, which sleeps.
func setAttr(attr unix.SchedAttr) func(*scripted) {
	return func(s *scripted) { s.must(unix.SchedSetAttr(s.tid, &attr, 0)) }
}

func (s *scripted) syscall(number uintptr, a, b, c int) {
	s.t.Helper()
	if _, _, errno := unix.Syscall(number, uintptr(a), uintptr(b), uintptr(c)); errno != 0 {
		s.t.Fatalf("system call %d: %v", number, errno)
	}
}

const idleIOClass = 3 << 13 // IOPRIO_CLASS_IDLE

var schedulingChanges = []outsiderCase{
	{name: "nothing", change: func(*scripted) {}, shows: func(_ *scripted, d dumped) bool { return len(d.Threads) == 2 }, proven: true},
	{
		name: "prlimit of the first resource", change: func(s *scripted) {
			s.must(unix.Prlimit(s.pid, unix.RLIMIT_CPU, &unix.Rlimit{Cur: 7777, Max: unix.RLIM_INFINITY}, nil))
		},
		shows: func(_ *scripted, d dumped) bool { return d.Limits[unix.RLIMIT_CPU].Soft == 7777 },
	},
	{
		name: "prlimit of the last hard limit", before: `must(160, 15, pack("QQ", 1 << 30, 1 << 40))`,
		change: func(s *scripted) {
			s.must(unix.Prlimit(s.pid, unix.RLIMIT_RTTIME, &unix.Rlimit{Cur: 1 << 30, Max: 1 << 39}, nil))
		},
		shows: func(_ *scripted, d dumped) bool { return d.Limits[unix.RLIMIT_RTTIME].Hard == 1<<39 },
	},
	{
		name: "setpriority", change: func(s *scripted) { s.must(unix.Setpriority(unix.PRIO_PROCESS, s.tid, 17)) },
		shows: func(_ *scripted, d dumped) bool { return d.other.Scheduling.Nice == 17 && d.main.Scheduling.Nice != 17 },
	},
	{
		name: "sched_setaffinity",
		change: func(s *scripted) {
			var set unix.CPUSet
			s.must(unix.SchedGetaffinity(s.tid, &set))
			if set.Count() == 1 {
				s.t.Skip("one CPU allows only one affinity")
			}
			for cpu := 0; set.Count() > 1; cpu++ {
				set.Clear(cpu)
			}
			s.must(unix.SchedSetaffinity(s.tid, &set))
		},
		shows: func(_ *scripted, d dumped) bool { return !slices.Equal(d.other.Affinity, d.main.Affinity) },
	},
	{
		name: "sched_setscheduler",
		change: func(s *scripted) {
			var priority int32
			if _, _, errno := unix.Syscall(unix.SYS_SCHED_SETSCHEDULER, uintptr(s.tid), unix.SCHED_BATCH, uintptr(unsafe.Pointer(&priority))); errno != 0 {
				s.t.Fatal(errno)
			}
		},
		shows: func(_ *scripted, d dumped) bool { return d.other.Scheduling.Policy == unix.SCHED_BATCH },
	},
	{
		name: "sched_setattr reset on fork", change: setAttr(unix.SchedAttr{Flags: unix.SCHED_FLAG_RESET_ON_FORK}),
		shows: func(_ *scripted, d dumped) bool { return d.other.Scheduling.Flags&unix.SCHED_FLAG_RESET_ON_FORK != 0 },
	},
	{
		name: "sched_setattr time slice", before: `must(314, tid, pack("IIQiIQQQ", 48, 0, 0, 0, 0, 6000000, 0, 0))`,
		change: func(s *scripted) {
			testenv.Feature(s.t, 6, 12, setSlice(s.tid, 7_000_000))
		},
		shows: func(_ *scripted, d dumped) bool { return d.other.Scheduling.Runtime == 7_000_000 },
	},
	{
		name: "real-time priority", before: `os.sched_setscheduler(tid, os.SCHED_RR, os.sched_param(1))`, change: setAttr(unix.SchedAttr{Policy: unix.SCHED_RR, Priority: 2}),
		shows: func(_ *scripted, d dumped) bool { return d.other.Scheduling.Priority == 2 },
	},
	{
		name: "deadline parameters", before: `must(314, tid, pack("IIQiIQQQ", 48, 6, 0, 0, 0, 5000000, 50000000, 100000000))`,
		change: setAttr(unix.SchedAttr{Policy: unix.SCHED_DEADLINE, Runtime: 5e6, Deadline: 60e6, Period: 100e6}),
		shows:  func(_ *scripted, d dumped) bool { return d.other.Scheduling.Deadline == 60e6 },
	},
	{
		name: "ioprio_set", change: func(s *scripted) { s.syscall(unix.SYS_IOPRIO_SET, 1, s.tid, idleIOClass) },
		shows: func(_ *scripted, d dumped) bool { return d.other.IOPriority == idleIOClass },
	},
}

// setSlice fails on a kernel that ignores the time slice.
func setSlice(tid int, nanoseconds uint64) error {
	if err := unix.SchedSetAttr(tid, &unix.SchedAttr{Runtime: nanoseconds}, 0); err != nil {
		return err
	}
	attr, err := unix.SchedGetAttr(tid, 0)
	if err == nil && attr.Runtime != nanoseconds {
		err = errors.ErrUnsupported
	}
	return err
}

var procChanges = []outsiderCase{
	{name: "oom_score_adj", change: func(s *scripted) { s.writeProc(s.pid, "oom_score_adj", "777") }, shows: hasScore},
	{name: "oom_adj", change: func(s *scripted) { s.writeProc(s.pid, "oom_adj", "15") }, shows: func(_ *scripted, d dumped) bool { return d.OOMScoreAdj == 1000 }},
	{name: "coredump_filter", change: func(s *scripted) { s.writeProc(s.pid, "coredump_filter", "0x133") }, shows: func(_ *scripted, d dumped) bool { return d.CoredumpFilter == 0x133 }},
	{name: "timerslack_ns", change: func(s *scripted) { s.writeProc(s.tid, "timerslack_ns", "777") }, shows: func(_ *scripted, d dumped) bool { return d.other.TimerSlack == 777 }},
	{
		name: "autogroup", proven: true, // it is not migrated, and only an inspection reports that
		change: func(s *scripted) {
			if _, err := (procfs.Process{PID: s.pid}).Read("autogroup"); err != nil {
				s.t.Skip("this kernel has no autogroups:", err)
			}
			s.writeProc(s.pid, "autogroup", "7")
			s.m.dump.Inspect = true
			_, err := s.dump()
			s.must(err)
			s.m.dump.Inspect = false
		},
		shows: func(s *scripted, _ dumped) bool {
			return slices.ContainsFunc(s.m.dump.Warnings, func(f migrate.Finding) bool { return strings.Contains(fmt.Sprint(f), "autogroup nice 7") })
		},
	},
}

func (s *scripted) awaitState(pid int, state byte) {
	s.t.Helper()
	s.await("state "+string(state), func() bool {
		stat, err := procfs.Process{PID: pid}.Stat()
		return err == nil && stat.State == state
	})
}

func stopJob(s *scripted) {
	s.must(unix.Kill(s.pid, unix.SIGSTOP))
	s.awaitState(s.pid, 'T')
	s.awaitState(s.tid, 'T')
}

var signalChanges = []outsiderCase{
	{
		name: "pending signal", proven: true, change: func(s *scripted) { s.must(unix.Kill(s.pid, unix.SIGUSR2)) },
		shows: func(_ *scripted, d dumped) bool { return hasSignal(d.Pending, unix.SIGUSR2) },
	},
	{
		name: "pending signal of a thread", proven: true, change: func(s *scripted) { s.must(unix.Tgkill(s.pid, s.tid, 64)) },
		shows: func(_ *scripted, d dumped) bool { return hasSignal(d.other.Pending, 64) },
	},
	{
		name: "second real-time signal", proven: true, before: `os.kill(pid, 64)`, change: func(s *scripted) { s.must(unix.Kill(s.pid, 64)) },
		shows: func(_ *scripted, d dumped) bool { return len(d.Pending) == 2 },
	},
	{
		name: "handler with SA_RESETHAND", before: `libc.sysv_signal(63, libc.getpid)`,
		change: func(s *scripted) {
			s.must(unix.Tgkill(s.pid, s.pid, 63))
			s.run("pass")
		},
		shows: func(_ *scripted, d dumped) bool {
			return !slices.ContainsFunc(d.Actions, func(a image.SignalAction) bool { return a.Signal == 63 })
		},
	},
	{
		name: "handler on an SS_AUTODISARM stack", proven: true,
		before: `stack = pack("PiN", buf(1 << 16), -1 << 31, 1 << 16); in_thread(lambda: must(131, stack)); in_thread(lambda: None); ` +
			`must(13, 63, pack("4Q", ctypes.cast(libc.pause, ctypes.c_void_p).value, 0x0c000000, 1, 1), 0, 8) # SA_ONSTACK, blocks SIGHUP`,
		change: func(s *scripted) {
			s.must(unix.Tgkill(s.pid, s.tid, 63))
			s.run("while current(tid) != b'34': libc.usleep(100)")
		},
		shows: func(_ *scripted, d dumped) bool {
			return d.other.AltStack.Bytes == 0 && d.other.SignalMask == d.main.SignalMask|signalBit(63)|signalBit(unix.SIGHUP)
		},
	},
	{name: "SIGSTOP", change: stopJob, shows: func(_ *scripted, d dumped) bool { return d.JobStopped }},
	{
		name: "SIGSTOP and SIGCONT", proven: true,
		change: func(s *scripted) {
			stopJob(s)
			s.must(unix.Kill(s.pid, unix.SIGCONT))
			s.run("in_thread(lambda: None)")
		},
		shows: func(_ *scripted, d dumped) bool { return !d.JobStopped },
	},
}

// debug attaches to the second thread, calls f while that is stopped, and detaches.
func debug(f func(s *scripted, regs *unix.PtraceRegs)) func(*scripted) {
	return func(s *scripted) {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		s.awaitIdle()
		s.must(unix.PtraceSeize(s.tid))
		defer func() { s.must(unix.PtraceDetach(s.tid)) }()
		s.must(unix.PtraceInterrupt(s.tid))
		s.awaitTrap()
		var regs unix.PtraceRegs
		s.must(unix.PtraceGetRegs(s.tid, &regs))
		f(s, &regs)
	}
}

func (s *scripted) awaitTrap() {
	s.t.Helper()
	_, err := unix.Wait4(s.tid, nil, unix.WALL, nil)
	s.must(err)
}

func (s *scripted) ptrace(request, address int, data unsafe.Pointer) error {
	if _, _, errno := unix.Syscall6(unix.SYS_PTRACE, uintptr(request), uintptr(s.tid), uintptr(address), uintptr(data), 0, 0); errno != 0 {
		return errno
	}
	return nil
}

// inject makes a thread that waits in a system call make another one first.
func inject(number, a, b, c uint64) func(*scripted) {
	return debug(func(s *scripted, saved *unix.PtraceRegs) {
		const syscallBytes = 2
		regs := *saved
		regs.Rip, regs.Orig_rax = regs.Rip-syscallBytes, ^uint64(0)
		regs.Rax, regs.Rdi, regs.Rsi, regs.Rdx = number, a, b, c
		s.must(unix.PtraceSetRegs(s.tid, &regs))
		for range 2 { // entry and exit
			s.must(unix.PtraceSyscall(s.tid, 0))
			s.awaitTrap()
		}
		regs = *saved
		regs.Rip, regs.Rax, regs.Orig_rax = regs.Rip-syscallBytes, regs.Orig_rax, ^uint64(0)
		s.must(unix.PtraceSetRegs(s.tid, &regs))
	})
}

const (
	poked       = 0x7777_1234_5678
	xmm15Offset = 160 + 15*16 // in the FXSAVE area
)

func hasRegister(offset uintptr) func(*scripted, dumped) bool {
	return func(_ *scripted, d dumped) bool {
		return binary.NativeEndian.Uint64(d.other.Registers[offset:]) == poked
	}
}

var tracerChanges = []outsiderCase{
	{
		name: "PTRACE_SETREGS", proven: true, shows: hasRegister(unsafe.Offsetof(unix.PtraceRegs{}.R9)),
		change: debug(func(s *scripted, regs *unix.PtraceRegs) {
			regs.R9 = poked
			s.must(unix.PtraceSetRegs(s.tid, regs))
		}),
	},
	{
		name: "GS base", proven: true, shows: hasRegister(unsafe.Offsetof(unix.PtraceRegs{}.Gs_base)),
		change: debug(func(s *scripted, regs *unix.PtraceRegs) {
			regs.Gs_base = poked
			s.must(unix.PtraceSetRegs(s.tid, regs))
		}),
	},
	{
		name: "segment selector",
		change: debug(func(s *scripted, regs *unix.PtraceRegs) {
			regs.Ds = regs.Ss
			s.must(unix.PtraceSetRegs(s.tid, regs))
		}),
		shows: func(_ *scripted, d dumped) bool { return d.other.Registers[unsafe.Offsetof(unix.PtraceRegs{}.Ds)] != 0 },
	},
	{
		name: "PTRACE_SETFPREGS", proven: true,
		change: debug(func(s *scripted, _ *unix.PtraceRegs) {
			var area [512]byte
			s.must(s.ptrace(unix.PTRACE_GETFPREGS, 0, unsafe.Pointer(&area)))
			binary.NativeEndian.PutUint64(area[xmm15Offset:], poked)
			s.must(s.ptrace(unix.PTRACE_SETFPREGS, 0, unsafe.Pointer(&area)))
		}),
		shows: func(_ *scripted, d dumped) bool {
			return binary.NativeEndian.Uint64(d.other.XState[xmm15Offset:]) == poked
		},
	},
	{
		name: "PTRACE_SETSIGMASK", proven: true,
		change: debug(func(s *scripted, _ *unix.PtraceRegs) {
			s.must(s.ptrace(unix.PTRACE_SETSIGMASK, 8, unsafe.Pointer(new(signalBit(40)))))
		}),
		shows: func(_ *scripted, d dumped) bool { return d.other.SignalMask == signalBit(40) },
	},
	{
		name: "injected personality", change: inject(unix.SYS_PERSONALITY, 0x40000, 0, 0),
		shows: func(_ *scripted, d dumped) bool { return d.other.Personality == 0x40000 },
	},
	{
		name: "injected mprotect", proven: true, before: withMapped,
		change: func(s *scripted) { inject(unix.SYS_MPROTECT, uint64(s.value("at")), image.PageSize, unix.PROT_READ)(s) },
		shows:  mappingHas(func(m image.Mapping) bool { return m.Prot == unix.PROT_READ }),
	},
}

var memoryChanges = []outsiderCase{
	{
		name: "process_madvise", proven: true, before: withMemory,
		change: func(s *scripted) {
			pidfd, err := unix.PidfdOpen(s.pid, 0)
			s.must(err)
			defer unix.Close(pidfd)
			vector := [2]uint64{uint64(s.value("at")), 4 * image.PageSize}
			if _, _, errno := unix.Syscall6(unix.SYS_PROCESS_MADVISE, uintptr(pidfd), uintptr(unsafe.Pointer(&vector)), 1, unix.MADV_PAGEOUT, 0, 0); errno != 0 {
				s.t.Fatal(errno)
			}
		},
		shows: mappingHas(func(m image.Mapping) bool { return m.Plain() }),
	},
	{
		name: "write to mem grows a stack", proven: true, before: `at = must(9, 1 << 40, PAGE, 3, 0x100122, -1) - 8 * PAGE # MAP_GROWSDOWN`,
		change: func(s *scripted) {
			mem, err := os.OpenFile(procfs.Process{PID: s.pid}.Path("mem"), os.O_WRONLY, 0)
			s.must(err)
			_, err = mem.WriteAt([]byte{1}, int64(s.value("at")))
			s.must(errors.Join(err, mem.Close()))
		},
		shows: mappingHas(func(m image.Mapping) bool { return m.Bytes() == 9*image.PageSize }),
	},
	{
		name: "rename of a mapped file", proven: true, before: withMapped + `os.close(f)`, shows: mapsRenamed,
		change: func(s *scripted) { s.must(os.Rename(s.dir+"/0/file", s.dir+"/0/renamed")) },
	},
	{
		name: "replacement of a mapped file", proven: true, before: withMapped + `os.close(f)`, shows: mapsDeleted,
		change: func(s *scripted) {
			s.must(errors.Join(os.WriteFile(s.dir+"/new", nil, 0o600), os.Rename(s.dir+"/new", s.dir+"/0/file")))
		},
	},
	{
		name: "rename of the working directory", proven: true, before: `os.chdir(DIR)`,
		change: func(s *scripted) { s.must(os.Rename(s.dir+"/0", s.dir+"/1")) },
		shows:  func(s *scripted, d dumped) bool { return d.Cwd == s.dir+"/1" },
	},
	{
		name: "pidfd_getfd and lseek", proven: true, before: withFile, shows: movedTo(77),
		change: func(s *scripted) {
			fd := s.duplicate("f")
			_, err := unix.Seek(fd, 77, 0)
			s.must(errors.Join(err, unix.Close(fd)))
		},
	},
}

// duplicate copies the descriptor that a Python expression gives into this process.
func (s *scripted) duplicate(expression string) int {
	s.t.Helper()
	pidfd, err := unix.PidfdOpen(s.pid, 0)
	s.must(err)
	defer unix.Close(pidfd)
	fd, err := unix.PidfdGetfd(pidfd, s.value(expression), 0)
	s.must(err)
	return fd
}

// These are made by a relative. Their subject is the last process of the tree.
var familyChanges = []outsiderCase{
	{
		name: "setpgid", before: withChild,
		change: func(s *scripted) {
			s.run("os.setpgid(child, child)")
			s.t.Cleanup(func() { s.run("os.setpgid(child, pid)") }) // the process group is killed last
		},
		shows: func(s *scripted, d dumped) bool { return d.PID != s.pid && d.PGID == d.PID },
	},
	{
		name:   "exit of the parent", // the grandchild is adopted by the root
		before: withPipe + "must(157, 36, 1); child = os.fork()\nif child == 0:\n if os.fork() == 0: os.write(w, b'x')\n while True: signal.pause()\nos.read(r, 1)",
		change: func(s *scripted) { s.run("os.kill(child, 9); os.waitpid(child, 0)") },
		shows:  func(s *scripted, d dumped) bool { return len(d.image.Processes) == 2 && d.PPID == s.pid },
	},
	{
		name: "exit of a child", before: withChild,
		change: func(s *scripted) {
			child := s.value("child")
			s.must(unix.Kill(child, unix.SIGKILL))
			s.awaitState(child, 'Z')
		},
		shows: func(_ *scripted, d dumped) bool { return len(d.Ended) == 1 && d.Ended[0].Status == int(unix.SIGKILL) },
	},
	{
		name:   "opening of a terminal by the session leader", // a child does not get it
		before: withTerminal + withChild, change: func(s *scripted) { s.run("os.open(tty, os.O_RDWR)") },
		shows: func(_ *scripted, d dumped) bool { return d.TTY == 0 && d.image.Processes[0].TTY != 0 },
	},
	{
		name:   "hangup of the terminal",
		before: withTerminal + "signal.signal(1, signal.SIG_IGN); os.close(os.open(tty, os.O_RDWR)); child = os.fork()\nif child == 0: os.close(master)\nwhile child == 0: signal.pause()",
		change: func(s *scripted) { s.run("os.close(master)") },
		shows:  func(s *scripted, d dumped) bool { return d.PID != s.pid && d.TTY == 0 },
	},
	{
		name: "KEYCTL_SESSION_TO_PARENT", // replaces the credentials of the middle process, which must have one thread
		before: withPipe + "r2, w2 = os.pipe()\nif os.fork() == 0:\n if os.fork() == 0:\n  must(250, 1, 0); os.write(w2, b'x'); os.read(r, 1); os.write(w2, b'%d' % raw(250, 18))\n" +
			" while True: signal.pause()\nos.read(r2, 1)",
		change: func(s *scripted) { s.run("os.write(w, b'x'); assert os.read(r2, 8) == b'0'") },
		shows:  func(_ *scripted, d dumped) bool { return len(d.image.Processes) == 3 && d.provenCount == 1 },
	},
	{
		name: "shared memory and signal handlers", // clone(CLONE_VM | CLONE_SIGHAND)
		change: func(s *scripted) {
			s.run("assert libc.clone(libc.pause, ctypes.c_long(mapped() + 4 * PAGE), 0x911, None) > 0")
		},
		shows: func(_ *scripted, d dumped) bool { return d.Shares == image.SharesMemory|image.SharesHandlers },
	},
}

// After each change by another process, the fast path gives the same image as a full dump, or the move is refused.
func TestOutsiderChanges(t *testing.T) {
	h := newProvingHost(t)
	run := func(name, before string, f func(*testing.T, *scripted)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startScripted(t)
			s.run(fmt.Sprintf("DIR = b'%s/0/'; os.mkdir(DIR)\n%s", s.dir, before))
			s.takeBaseline(h)
			f(t, s)
		})
	}
	for _, c := range outsiderCases {
		run(c.name, c.before, func(t *testing.T, s *scripted) {
			c.change(s)
			d := s.compareDumps()
			if c.proven && d.provenCount != 1 {
				t.Error("the process is not proven")
			}
			if !c.shows(s, d) {
				t.Error("the image lacks the change")
			}
		})
	}
	t.Run("exit of the root's parent", func(t *testing.T) {
		t.Parallel()
		s := startScripted(t)
		parent := s.pid
		s.pid = s.run(withPipe + "reply = os.fork()\nif reply == 0: os.setsid(); os.closerange(0, 64)\nwhile reply == 0: signal.pause()\nos.close(w); os.read(r, 1)")
		t.Cleanup(func() { _ = unix.Kill(s.pid, unix.SIGKILL) })
		s.takeBaseline(h)
		s.must(unix.Kill(parent, unix.SIGKILL))
		s.await("another parent", func() bool {
			stat, err := procfs.Process{PID: s.pid}.Stat()
			return err != nil || stat.PPID != parent
		})
		if d := s.compareDumps(); d.PPID == parent {
			t.Error("the image has the former parent")
		}
	})
	run("move to another cgroup", "", func(t *testing.T, s *scripted) {
		group, err := freezer.Of(h.config.CgroupRoot, s.pid)
		s.must(err)
		s.must(os.WriteFile(filepath.Join(group.Parent().Dir(), "cgroup.procs"), []byte(strconv.Itoa(s.pid)), 0))
		if _, err := s.dump(); err == nil || !strings.Contains(err.Error(), "moved to another cgroup") {
			t.Errorf("the dump returns %v", err)
		}
	})
	run("attached debugger", "", func(t *testing.T, s *scripted) {
		debug(func(s *scripted, _ *unix.PtraceRegs) {
			if _, err := s.dump(); err == nil {
				t.Error("the dump succeeds")
			}
		})(s)
	})
	run("syscall user dispatch", "", func(t *testing.T, s *scripted) {
		debug(func(s *scripted, _ *unix.PtraceRegs) {
			config := [4]uint64{unix.PR_SYS_DISPATCH_ON, 0, 1, 1 << 47} // exempts all code
			testenv.Feature(t, 6, 4, s.ptrace(unix.PTRACE_SET_SYSCALL_USER_DISPATCH_CONFIG, int(unsafe.Sizeof(config)), unsafe.Pointer(&config)))
		})(s)
		if _, err := s.dump(); !errors.Is(err, parasite.ErrDispatch) {
			t.Errorf("the dump returns %v", err)
		}
	})
	run("SIGKILL", "", func(t *testing.T, s *scripted) {
		s.must(unix.Kill(s.pid, unix.SIGKILL))
		s.awaitState(s.pid, 'Z')
		if _, err := s.dump(); !errors.Is(err, ErrProcess) {
			t.Errorf("the dump returns %v", err)
		}
	})
}
