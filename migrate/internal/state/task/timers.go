package task

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"structs"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/parasite"
)

// Timers handles interval timers (getitimer(2)) and POSIX timers (timer_create(2)).
// They are made here and armed at the very end, with what is left by then.
var Timers = kind.Process{
	Name: "timers",
	Dump: func(d *kind.ProcessDump) error {
		dumpIntervalTimers(d)
		return dumpPOSIXTimers(d)
	},
	Refresh: refreshTimers,
	Check:   checkTimerIDs,
	Restore: createTimers,
}

// highestTimerInTurn bounds the IDs that a kernel without prTimerCreateRestoreIDs is made to count up to.
const highestTimerInTurn = 1 << 16

func checkTimerIDs(c *kind.Check, p *image.Process) {
	const get = 2 // PR_TIMER_CREATE_RESTORE_IDS_GET
	at := slices.IndexFunc(p.Timers, func(t image.Timer) bool { return t.ID > highestTimerInTurn })
	if at >= 0 && unix.Prctl(prTimerCreateRestoreIDs, get, 0, 0, 0) != nil {
		c.Block(migrate.CodeKernelFeature, "choose a host with Linux 6.15 or later, or restart the program there",
			"process %d has a POSIX timer with ID %d, which is too high for the destination's kernel (%s) to assign", p.PID, p.Timers[at].ID, c.Host.Kernel)
	}
}

// itimervalABI is struct itimerval.
type itimervalABI struct {
	_               structs.HostLayout
	interval, value struct{ sec, usec int64 }
}

// ItimerspecABI is struct itimerspec.
type ItimerspecABI struct {
	_               structs.HostLayout
	Interval, Value struct{ Sec, Nsec int64 }
}

func dumpIntervalTimers(d *kind.ProcessDump) {
	b := d.Batch(d.First())
	for which := range 3 {
		var abi itimervalABI
		out := parasite.Struct(b, &abi)
		get := b.Call(unix.SYS_GETITIMER, uintptr(which), out)
		d.Then(func() error {
			if _, err := b.Result(get); err != nil {
				return err
			}
			parasite.Into(b, out, &abi)
			t := image.IntervalTimer{
				Which:    which,
				Value:    abi.value.sec*1e9 + abi.value.usec*1e3,
				Interval: abi.interval.sec*1e9 + abi.interval.usec*1e3,
			}
			if which == unix.ITIMER_REAL {
				t.Value = LeftThen(d.TreeDump, unix.CLOCK_MONOTONIC, t.Value)
			}
			if t.Value != 0 || t.Interval != 0 {
				d.Process.IntervalTimers = append(d.Process.IntervalTimers, t)
			}
			return nil
		})
	}
}

func dumpPOSIXTimers(d *kind.ProcessDump) error {
	all, err := d.Proc.Timers()
	if err != nil {
		return err
	}
	for _, p := range all {
		t := image.Timer{ID: p.ID, Clock: p.Clock, Notify: p.Notify, Signal: p.Signal, SigVal: p.SigVal, Thread: p.Thread}
		if t.Clock < 0 && clockOwner(t.Clock) != 0 && !ns.KnowsThread(d.TreeDump, clockOwner(t.Clock)) {
			d.Block(migrate.CodeOutsideEnd, "make the program delete the timer first", "timer %d of process %d uses the CPU clock of process %d, which is outside the tree", t.ID, d.Proc.PID, clockOwner(t.Clock))
		}
		if t.Notify&sigevThreadID != 0 && !kind.HasThread(d.Process, t.Thread) { // it has exited: nobody is told
			t.Notify, t.Thread = kind.SigevNone, 0
		}
		if countsMaker(&t) && t.Notify&sigevThreadID == 0 && len(d.Process.Threads) > 1 {
			d.Warn(migrate.CodeDegraded, "", "timer %d of process %d uses the CPU clock of an unidentified thread; it will use that of thread %d on the destination", t.ID, d.Proc.PID, d.First())
		}
		if d.Inspect {
			warnMissed(d, t.ID)
		}
		d.Process.Timers = append(d.Process.Timers, t)
	}
	d.Then(askTimers(d, d.Batch(d.First()), func(int) bool { return true }))
	d.Then(func() error { // one whose signal is pending may have expired since, and must not do so twice
		b := d.Target.First().Batch(d.Ctx)
		note := askTimers(d, b, func(id int) bool { return hasSignalled(d, id) })
		if err := b.Run(d.Ctx); err != nil {
			return err
		}
		return note()
	})
	return nil
}

// askTimers adds the calls for some, by their ids, and returns what notes the answers.
func askTimers(d *kind.ProcessDump, b *parasite.Batch, which func(id int) bool) func() error {
	type question struct {
		*image.Timer
		call int
		out  uintptr
	}
	var all []question
	var abi ItimerspecABI
	for i := range d.Process.Timers {
		if t := &d.Process.Timers[i]; which(t.ID) {
			out := parasite.Struct(b, &abi)
			all = append(all, question{t, b.Call(unix.SYS_TIMER_GETTIME, uintptr(t.ID), out), out})
		}
	}
	return func() error {
		for _, q := range all {
			if _, err := b.Result(q.call); err != nil {
				return fmt.Errorf("timer %d: %w", q.ID, err)
			}
			parasite.Into(b, q.out, &abi)
			q.Value, q.Interval = LeftThen(d.TreeDump, q.Clock, abi.Value.Sec*1e9+abi.Value.Nsec), abi.Interval.Sec*1e9+abi.Interval.Nsec
		}
		return nil
	}
}

// hasSignalled reports a timer whose signal is pending in the image.
func hasSignalled(d *kind.ProcessDump, id int) bool {
	const fromTimer = -2 // SI_TIMER
	waits := func(info []byte) bool {
		return int32(binary.NativeEndian.Uint32(info[8:])) == fromTimer && int(binary.NativeEndian.Uint32(info[16:])) == id
	}
	pending := slices.ContainsFunc(d.Process.Pending, waits)
	for i := range d.Process.Threads {
		pending = pending || slices.ContainsFunc(d.Process.Threads[i].Pending, waits)
	}
	return pending
}

// warnMissed tells of a timer that has expired more often than the program was told: how often that was for its last signal
// (timer_getoverrun(2)), or is for one that is pending, the kernel neither tells of the latter nor takes.
func warnMissed(d *kind.ProcessDump, id int) {
	b := d.Batch(d.First())
	missed := b.Call(unix.SYS_TIMER_GETOVERRUN, uintptr(id))
	d.Then(func() error {
		if n, err := b.Result(missed); hasSignalled(d, id) || err == nil && n > 0 {
			d.Warn(migrate.CodeRecreated, "no action needed", "the overrun count of timer %d of process %d (timer_getoverrun(2)) will be reset", id, d.Proc.PID)
		}
		return nil
	})
}

// clockOwner is the process or thread of a processor-time clock
// (MAKE_PROCESS_CPUCLOCK, include/linux/posix-timers_types.h); 0: the caller.
func clockOwner(clock int) int { return ^(clock >> 3) }

// prTimerCreateRestoreIDs is PR_TIMER_CREATE_RESTORE_IDS (Linux 6.15): while it
// is on, timer_create takes the id that its result points to.
const prTimerCreateRestoreIDs = 77

const sigevThreadID = 4

// countsMaker reports a timer on CLOCK_THREAD_CPUTIME_ID.
func countsMaker(t *image.Timer) bool {
	const perThread = 4 // CPUCLOCK_PERTHREAD_MASK (include/linux/posix-timers_types.h)
	return t.Clock < 0 && clockOwner(t.Clock) == 0 && t.Clock&perThread != 0
}

// createTimers makes the POSIX timers with the ids that they had.
func createTimers(r *kind.ProcessRestore) error {
	if len(r.Process.Timers) == 0 {
		return nil
	}
	slices.SortFunc(r.Process.Timers, func(a, b image.Timer) int { return a.ID - b.ID }) // the kernel has listed the newest first
	on := r.Batch()
	set := on.Call(unix.SYS_PRCTL, prTimerCreateRestoreIDs, 1, 0, 0, 0)
	if err := on.Run(r.Ctx); err != nil {
		return err
	}
	if _, err := on.Result(set); err != nil {
		return createTimersInTurn(r)
	}
	for _, t := range r.Process.Timers {
		b := timerMaker(r, &t).Batch(r.Ctx)
		addTimerCreate(r, b, &t, uint64(t.ID))
		if err := b.RunAll(r.Ctx); err != nil {
			return fmt.Errorf("timer %d: %w", t.ID, err)
		}
	}
	off := r.Batch()
	off.Call(unix.SYS_PRCTL, prTimerCreateRestoreIDs, 0, 0, 0, 0)
	return off.RunAll(r.Ctx)
}

// timerMaker is the thread that makes a timer. One on a thread's own processor time counts that of its maker, whom the kernel
// does not tell: profilers, as Go's, have one for each thread, which gets its signals.
func timerMaker(r *kind.ProcessRestore, t *image.Timer) *parasite.Thread {
	if countsMaker(t) && t.Notify&sigevThreadID != 0 {
		if thread := r.Shell.Thread(t.Thread); thread != nil {
			return thread
		}
	}
	return r.Shell.Thread(r.Process.Threads[0].TID)
}

// addTimerCreate adds the call that makes a timer and returns where it leaves
// the timer's id; before, id stands there.
func addTimerCreate(r *kind.ProcessRestore, b *parasite.Batch, t *image.Timer, id uint64) (out uintptr) {
	event := kind.SigeventABI{Value: t.SigVal, Signo: int32(t.Signal), Notify: int32(t.Notify)}
	if t.Notify&sigevThreadID != 0 {
		event.TID = int32(r.Shell.Inner(t.Thread))
	}
	out = parasite.Struct(b, &id)
	b.Call(unix.SYS_TIMER_CREATE, uintptr(t.Clock), parasite.Struct(b, &event), out)
	return out
}

// createTimersInTurn makes timers on a kernel that counts their ids up: those
// in between are made and deleted again.
func createTimersInTurn(r *kind.ProcessRestore) error {
	next := 0
	for _, t := range r.Process.Timers {
		if t.ID > highestTimerInTurn {
			return fmt.Errorf("timer %d: the ID is too high for a kernel that only assigns timer IDs sequentially: %w", t.ID, errors.ErrUnsupported)
		}
		for ; next <= t.ID; next++ {
			b := timerMaker(r, &t).Batch(r.Ctx)
			out := addTimerCreate(r, b, &t, 0)
			if err := b.RunAll(r.Ctx); err != nil {
				return fmt.Errorf("timer %d: %w", t.ID, err)
			}
			id := int(uint32(kind.Uint64s(b.Read(out, 8))[0]))
			if id == t.ID {
				continue
			}
			drop := r.Batch()
			drop.Call(unix.SYS_TIMER_DELETE, uintptr(id))
			if err := drop.RunAll(r.Ctx); err != nil {
				return fmt.Errorf("timer %d: %w", t.ID, err)
			}
			if id != next {
				return fmt.Errorf("timer %d: the kernel assigned ID %d instead of %d", t.ID, id, next)
			}
		}
	}
	return nil
}

// armTimers sets all timers to what is left of them. Clocks that go on by
// themselves are given the time of expiry, so that a periodic timer keeps its
// beat and counts what it has missed; for others, passed nanoseconds have gone
// by since they were read.
func armTimers(r *kind.ProcessRestore, passed int64) {
	for _, t := range r.Process.IntervalTimers {
		var abi itimervalABI
		value := t.Value
		if t.Which == unix.ITIMER_REAL { // the others stand still with the process, and remember their interval when they are disarmed
			value = max(value-passed, 1000) // zero would disarm it
		}
		abi.value.sec, abi.value.usec = value/1e9, value%1e9/1e3
		abi.interval.sec, abi.interval.usec = t.Interval/1e9, t.Interval%1e9/1e3
		r.Queue().Add(func(b *parasite.Batch) { b.Call(unix.SYS_SETITIMER, uintptr(t.Which), parasite.Struct(b, &abi), 0) })
	}
	for _, t := range r.Process.Timers {
		if t.Value == 0 {
			continue // disarmed
		}
		value, flags := Expiry(r, t.Clock, t.Value, passed)
		var abi ItimerspecABI
		abi.Value.Sec, abi.Value.Nsec = value/1e9, value%1e9
		abi.Interval.Sec, abi.Interval.Nsec = t.Interval/1e9, t.Interval%1e9
		r.Queue().Add(func(b *parasite.Batch) {
			b.Call(unix.SYS_TIMER_SETTIME, uintptr(t.ID), flags, parasite.Struct(b, &abi), 0)
		})
	}
}

// TimerAbsolute is TIMER_ABSTIME, and TFD_TIMER_ABSTIME.
const TimerAbsolute = 1

// LeftThen is what was left of a timer, of which this much is left now, when the image's clocks
// were read: it must not expire too early for them. Nothing is left of one that is disarmed.
func LeftThen(d *kind.TreeDump, clock int, left int64) int64 {
	if left == 0 || standsStill(clock) {
		return left
	}
	return Later(time.Since(d.ClocksRead).Nanoseconds(), left)
}

// Later is a time so much after another, or the end of time: timers that are to expire never are set to that.
func Later(than, by int64) int64 {
	if by > math.MaxInt64-max(than, 0) {
		return math.MaxInt64
	}
	return than + by
}

// IsRealtime reports a clock that somebody sets.
func IsRealtime(clock int) bool {
	return clock == unix.CLOCK_REALTIME || clock == unix.CLOCK_REALTIME_ALARM
}

// standsStill reports a clock that does so with its process or thread: one of processor time.
func standsStill(clock int) bool {
	switch clock {
	case unix.CLOCK_MONOTONIC, unix.CLOCK_BOOTTIME, unix.CLOCK_BOOTTIME_ALARM, unix.CLOCK_REALTIME, unix.CLOCK_REALTIME_ALARM, unix.CLOCK_TAI:
		return false
	}
	return true
}

// Expiry is the value and the flags with which a timer is set that had left
// nanoseconds to go.
func Expiry(r *kind.ProcessRestore, clock int, left, passed int64) (int64, uintptr) {
	switch skew := cmp.Or(r.Process.ClockSkew, new(image.Clocks)); {
	case standsStill(clock):
		return left, 0
	case clock == unix.CLOCK_MONOTONIC:
		return Later(r.Image.Clocks.Monotonic+skew.Monotonic, left), TimerAbsolute
	case clock == unix.CLOCK_BOOTTIME, clock == unix.CLOCK_BOOTTIME_ALARM:
		return Later(r.Image.Clocks.Boottime+skew.Boottime, left), TimerAbsolute
	}
	return max(left-passed, 1), 0 // the clock of the day
}
