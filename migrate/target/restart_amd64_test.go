package target_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/parasite"
)

// restartProgram blocks one thread in each call that the kernel continues with
// restart_syscall(2). It logs any call that
// returns. ctypes is used because Python itself retries after EINTR.
const restartProgram = `
import ctypes, os, signal, struct, threading
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
libc = ctypes.CDLL(None, use_errno=True)
hour, word = (ctypes.c_long * 2)(3600, 0), ctypes.c_int(0)
def block(name, *args):
    result = libc.syscall(*args)
    print(name, "returned", result, os.strerror(ctypes.get_errno()), flush=True)
for call in [("nanosleep", 35, hour, None), ("clock_nanosleep", 230, 1, 0, hour, None), ("futex", 202, ctypes.byref(word), 0, 0, hour)]:
    threading.Thread(target=block, args=call).start()
block("poll", 7, struct.pack("ihh", os.eventfd(0), 1, 0), 1, 3600000)
`

const restartThreads = 4

// A thread whose call was already interrupted once must keep waiting after a
// migration, even if it was not asleep just before the freeze. On a loaded
// machine such a thread is waiting for a CPU; here SIGSTOP holds it instead.
func TestRestartedCallsSurvive(t *testing.T) {
	for name, prepare := range map[string]func(t *testing.T, pid int){
		"inside restart_syscall": func(*testing.T, int) {},
		"before restart_syscall": rewindCalls,
		"with a pending signal":  func(t *testing.T, pid int) { sendSignal(t, pid, unix.SIGUSR1) },
	} {
		t.Run(name, func(t *testing.T) {
			host, log := newSource(t), filepath.Join(t.TempDir(), "log")
			pid := startProgram(t, log, needPython(t), "-c", restartProgram)
			awaitThreads := func(pid int, state byte, calls ...string) {
				t.Helper()
				await(t, func() bool {
					if output := read(t, log); output != "" {
						t.Fatal(output)
					}
					return countThreads(pid, state, calls) == restartThreads
				})
			}
			original := []string{"7 ", "35 ", "230 ", "202 "}
			await(t, func() bool { return countThreads(pid, 'S', original[:3]) == 3 })
			for _, calls := range [][]string{original, {"219 "}} {
				sendSignal(t, pid, unix.SIGCONT)
				awaitThreads(pid, 'S', calls...)
				sendSignal(t, pid, unix.SIGSTOP)
				awaitThreads(pid, 'T', calls...)
			}
			prepare(t, pid)
			migrated := move(t, host, pid, migrate.Options{}.WithDefaults()).arrived(pid)
			awaitThreads(migrated, 'T', "")
			sendSignal(t, migrated, unix.SIGCONT)
			awaitThreads(migrated, 'S', append(original, "219 ")...)
			if blocked := line(read(t, fmt.Sprintf("/proc/%d/status", migrated)), "SigBlk:"); strings.TrimSpace(blocked) != "0000000000000200" {
				t.Errorf("blocked signals are %s, want only SIGUSR1", blocked)
			}
		})
	}
}

func sendSignal(t *testing.T, pid int, signal unix.Signal) {
	t.Helper()
	if err := unix.Kill(pid, signal); err != nil {
		t.Fatal(err)
	}
}

// countThreads counts the threads in the given state whose
// /proc/PID/task/TID/syscall starts with one of calls.
func countThreads(pid int, state byte, calls []string) (n int) {
	p := procfs.Process{PID: pid}
	tids, _ := p.Threads() // an exited process has none
	for _, tid := range tids {
		status, err := p.ThreadStatus(tid)
		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/syscall", pid, tid))
		words := strings.Fields(string(text))
		if err != nil || status.State != state || len(words) > 2 && words[0] == "202" && words[2] != "0x0" { // the interpreter lock
			continue
		}
		for _, call := range calls {
			if strings.HasPrefix(string(text), call) {
				n++
			}
		}
	}
	return n
}

// rewindCalls leaves every thread as the kernel does when the thread is
// preempted after a restart was set up, but before it executes SYSCALL again.
func rewindCalls(t *testing.T, pid int) {
	t.Helper()
	tracer := parasite.NewTracer()
	p, err := tracer.Seize(pid)
	if err != nil {
		t.Fatal(err)
	}
	err = p.Stop(t.Context())
	for _, tid := range p.ThreadIDs() {
		regs := p.Thread(tid).Registers()
		regs.Rip, regs.Rax, regs.Orig_rax = regs.Rip-2, unix.SYS_RESTART_SYSCALL, ^uint64(0)
		err = errors.Join(err, p.Thread(tid).SetRegisters(regs))
	}
	if err := errors.Join(err, tracer.Close()); err != nil {
		t.Fatal(err)
	}
}
