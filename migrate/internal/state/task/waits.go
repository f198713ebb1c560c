package task

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/restart"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/parasite"
)

// A system call with a relative time-out that is interrupted is to go on with
// what is left of it. How that is, depends on the call:
//
//	                        at the source, resumed          at the destination
//	nanosleep, clock_,      the kernel knows (restart       begun with what is left,
//	poll, futex             block)                          interrupted, restarted
//	ppoll, select, pselect  the kernel writes into the program's own time-out what is left
//	epoll_wait, _pwait      made again with what is left, if the program cannot see that
//	                        (SetFourthArgument), else from the beginning
//	others                  made again from the beginning
//
// What is left is known of threads that sleep (kstate.SleepReader), so it is
// noted before a process is stopped, and holds if the thread has not woken up
// before it was.

// waits is what is known of the threads of processes that are about to be stopped.
type waits struct {
	sleeps map[int]kstate.Sleep
	// restarted is the call that a thread goes on with by restart_syscall(2): its
	// registers do not say any more which that is.
	restarted map[int]restart.Call
}

var waitsOf = kind.PerMigration(kind.Zero[waits])

func newWaits() waits { return waits{make(map[int]kstate.Sleep), make(map[int]restart.Call)} }

// NoteWaits looks in what calls the threads of running processes sleep, and for
// how long. It is to be called just before the processes are stopped.
func NoteWaits(d *kind.TreeDump, pids []int) error {
	*waitsOf(d) = newWaits()
	for _, pid := range pids {
		p := procfs.Process{PID: pid}
		tids, err := p.Threads()
		if err == nil {
			tids = ns.NoteOwn(d, tids...)
			err = noteSleeps(d, p, tids)
		}
		if err != nil && !kind.IsGone(err) {
			return err
		}
		for _, tid := range tids {
			call, ok, err := restart.Identify(p, tid)
			if err != nil && !errors.Is(err, os.ErrNotExist) && !kind.IsGone(err) { // also all of the process may have ended
				return fmt.Errorf("reading the system call of thread %d: %w", tid, err)
			}
			if ok {
				waitsOf(d).restarted[tid] = call
			}
		}
	}
	return nil
}

func noteSleeps(d *kind.TreeDump, p procfs.Process, tids []int) error {
	sleeps, err := d.Readers.Sleeps.Sleeps(p)
	if err != nil {
		return err
	}
	for _, tid := range tids {
		if s := sleeps[ns.Own(d).Of(tid)]; s.Timed {
			waitsOf(d).sleeps[tid] = s
		}
	}
	return nil
}

// ContinueWaits has calls of stopped processes that would be made again from
// their beginning go on with what is left of their time-outs, where that can be
// done. The processes were stopped by their control group, and were frozen by
// then, and after that by ptrace.
func ContinueWaits(d *kind.TreeDump, stopped []*parasite.Process, frozen time.Time) error {
	return continueWaits(d, stopped, frozen, false)
}

// ContinueUnfrozenWaits is ContinueWaits for a process that only ptrace has stopped.
func ContinueUnfrozenWaits(d *kind.TreeDump, target *parasite.Process, stopped time.Time) error {
	return continueWaits(d, []*parasite.Process{target}, stopped, true)
}

func continueWaits(d *kind.TreeDump, stopped []*parasite.Process, frozen time.Time, oneStop bool) error {
	if len(waitsOf(d).sleeps) == 0 {
		return nil
	}
	for _, target := range stopped {
		if !slices.ContainsFunc(target.ThreadIDs(), func(tid int) bool { return waitsOf(d).sleeps[tid].Timed }) {
			continue
		}
		now, err := d.Readers.Sleeps.Sleeps(procfs.Process{PID: target.PID()})
		if err != nil {
			return err
		}
		for _, tid := range target.ThreadIDs() {
			noted, ok := waitsOf(d).sleeps[tid]
			if oneStop { // stillSleeps expects two
				noted.Switches--
			}
			switch {
			case !ok:
			case !stillSleeps(noted, now[ns.Own(d).Of(tid)], frozen):
				delete(waitsOf(d).sleeps, tid) // perhaps it has gone to sleep again
			default:
				if err := continueWait(target.Thread(tid), time.Until(noted.Until)); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// stillSleeps reports whether a thread that was stopped, and slept before, had not
// woken up by then. Each of the two stops puts it to sleep once; but one that is
// interrupted on its way into the freezer does not sleep there, and so another sleep
// of the program's could be taken for that. What would have ended before the thread
// was frozen has ended.
func stillSleeps(noted, now kstate.Sleep, frozen time.Time) bool {
	const stops = 2
	return now.Switches == noted.Switches+stops && noted.NotBefore.After(frozen)
}

func continueWait(t *parasite.Thread, left time.Duration) error {
	timeout, ok := shortenedTimeout(t.Interrupted(), left)
	if !ok {
		return nil
	}
	err := t.SetFourthArgument(timeout)
	if errors.Is(err, parasite.ErrInUse) {
		return nil
	}
	return err
}

// shortenedTimeout returns the fourth argument with which an interrupted epoll_wait(2) goes on.
func shortenedTimeout(call parasite.Interrupted, left time.Duration) (timeout uint64, ok bool) {
	wanted := int32(call.Args[3])
	if call.Restart != parasite.RestartNoHand || call.Nr != sysEpollWait && call.Nr != unix.SYS_EPOLL_PWAIT || wanted <= 0 {
		return 0, false
	}
	return uint64(min(wanted, milliseconds(left))), true
}

// milliseconds rounds up, and is not negative.
func milliseconds(d time.Duration) int32 {
	return int32(min(max(d+time.Millisecond-1, 0)/time.Millisecond, math.MaxInt32))
}

// left is what was left of the time-out of a stopped thread's call when the
// clocks were read; negative if it has none or it is not known.
func left(d *kind.ProcessDump, t *image.Thread) int64 {
	noted := waitsOf(d).sleeps[t.TID]
	until := noted.Until
	if d.Baseline != nil && !d.Seen.Threads[t.TID].Traced && d.Seen.Threads[t.TID].Switches != noted.Switches+1 {
		until = time.Time{} // ContinueWaits has not ruled out that it woke up
	}
	if d.Seen != nil && t.Call.Restart == int(parasite.RestartRemainder) {
		until = cmp.Or(restartDeadline(t.Call, d.Seen.Threads[t.TID]), until)
	}
	if until.IsZero() {
		return -1
	}
	return max(until.Sub(d.ClocksRead).Nanoseconds(), 0)
}

// restartDeadline is when the kernel would end a call that it restarts by itself, or zero.
func restartDeadline(call *image.SystemCall, state *kstate.ThreadState) time.Time {
	switch {
	case state == nil:
	case call.Nr == unix.SYS_NANOSLEEP, call.Nr == unix.SYS_CLOCK_NANOSLEEP:
		return state.SleepEnds
	case call.Nr == sysPoll:
		return state.PollEnds
	case call.Nr == unix.SYS_FUTEX && uint32(call.Args[1])&^futexPrivate == futexWait:
		return state.FutexEnds
	}
	return time.Time{}
}

// nameCall replaces restart_syscall with the original call (see IdentifyRestarts).
func nameCall(d *kind.TreeDump, tid int, call *image.SystemCall, regs *parasite.Registers) {
	if call.Nr != unix.SYS_RESTART_SYSCALL {
		return
	}
	if original, ok := waitsOf(d).restarted[tid]; ok {
		call.Nr = original.Nr
		setCallNumber(regs, uint64(original.Nr))
	}
}

// resumeWaits makes the threads begin the calls in which the kernel at the
// source kept account of the time, with what is left of it, so that the kernel
// here does. Passed is how many nanoseconds have gone by since the image was
// taken.
func resumeWaits(r *kind.ProcessRestore, passed int64) error {
	const atOnce = 4096 // their timeouts fit the scratch memory
	for threads := range slices.Chunk(r.Process.Threads, atOnce) {
		if err := resumeSome(r, threads, passed); err != nil {
			return err
		}
	}
	return nil
}

func resumeSome(r *kind.ProcessRestore, threads []image.Thread, passed int64) error {
	var calls []parasite.Wait
	var timeouts []byte
	for i := range threads {
		t := &threads[i]
		if t.Call == nil || t.Call.Restart != int(parasite.RestartRemainder) || t.Call.Remaining < 0 {
			continue
		}
		if timesOut(r, t, time.Duration(t.Call.Remaining-passed)) {
			continue
		}
		left := unix.NsecToTimespec(max(t.Call.Remaining-passed, 0))
		args := t.Call.Args
		memory := r.Shell.Scratch().Data + uintptr(len(timeouts))
		switch t.Call.Nr {
		case unix.SYS_NANOSLEEP:
			args[0] = uint64(memory)
		case unix.SYS_CLOCK_NANOSLEEP:
			args[2] = uint64(memory)
		case sysPoll:
			args[2] = uint64(milliseconds(time.Duration(left.Nano())))
		case unix.SYS_FUTEX:
			const operation = 0x7f // without FUTEX_PRIVATE_FLAG
			if args[1]&operation != futexWait {
				continue // its time-out is a point in time
			}
			args[3] = uint64(memory)
		default:
			continue
		}
		calls, timeouts = append(calls, parasite.Wait{TID: t.TID, Nr: t.Call.Nr, Args: args}), append(timeouts, kind.BytesOf(&left)...)
	}
	if len(calls) == 0 {
		return nil
	}
	if err := r.Shell.WriteMemory(r.Shell.Scratch().Data, timeouts); err != nil {
		return err
	}
	if err := r.Shell.BeginCalls(r.Ctx, calls); err != nil {
		return err
	}
	for _, c := range calls {
		r.Waiting[c.TID] = c.Restarts // a call that does not wait any more is made again by the program's thread
	}
	return nil
}

// timesOut ends a sleep that has no time left, or less than it takes to release the threads. Its thread then need not run.
func timesOut(r *kind.ProcessRestore, t *image.Thread, left time.Duration) bool {
	const releaseTakes, most = 15 * time.Microsecond, 5 * time.Millisecond
	if left > 0 && (!r.EndsSleeps || left > min(time.Duration(len(r.Process.Threads))*releaseTakes, most)) {
		return false
	}
	switch nr := t.Call.Nr; {
	case nr == unix.SYS_NANOSLEEP, nr == unix.SYS_CLOCK_NANOSLEEP:
		r.TimedOut[t.TID] = 0
	case nr == unix.SYS_FUTEX && uint32(t.Call.Args[1])&^futexPrivate == futexWait:
		r.TimedOut[t.TID] = -int64(unix.ETIMEDOUT)
	default:
		return false
	}
	r.SleepUntil(time.Now().Add(left))
	return true
}

// FUTEX_WAIT and FUTEX_PRIVATE_FLAG (include/uapi/linux/futex.h).
const (
	futexWait    = 0
	futexPrivate = 128
)
