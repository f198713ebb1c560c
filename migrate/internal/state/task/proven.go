package task

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/cpu"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// A process whose settings are proven (kind.Baseline) is dumped from a snapshot, without ptrace.

// WhyUnprovable returns "" if snapshots can stand in for later dumps of a process whose settings were just read.
func WhyUnprovable(d *kind.TreeDump, p *image.Process, h kind.Held) string {
	switch {
	case p.JobStopped || p.Leader != nil:
		return "is stopped, or its main thread has exited"
	case p.XFeatures != 0:
		return "uses AMX"
	case len(p.Timers) > 0:
		return "has POSIX timers"
	case len(p.Threads) != len(h.Seen.Threads):
		return "has io_uring or other kernel threads"
	case slices.ContainsFunc(p.IntervalTimers, func(t image.IntervalTimer) bool { return t.Which != unix.ITIMER_REAL }):
		return "has an interval timer on a CPU clock"
	case !agreesWithPtrace(d, p, h):
		return "has registers that BPF cannot read on this kernel"
	}
	return ""
}

// agreesWithPtrace compares the snapshot with the registers that were read in the same stop.
func agreesWithPtrace(d *kind.TreeDump, p *image.Process, h kind.Held) bool {
	var xstate []byte
	return !slices.ContainsFunc(p.Threads, func(t image.Thread) bool {
		state := h.Seen.Threads[t.TID]
		if state == nil || state.RobustList != t.RobustList || rseqIn(state) != t.Rseq {
			return true
		}
		if t.XState == nil {
			return false
		}
		var err error
		xstate, err = cpu.Standardize(xstate, state.XSave, state.PKRU, d.Host.CPU)
		return err != nil || !cpu.SameRegisters(xstate, t.XState) || state.SignalMask != t.SignalMask ||
			registersIn(state) != h.Target.Thread(t.TID).Registers()
	})
}

func rseqIn(state *kstate.ThreadState) image.Rseq {
	return image.Rseq{Address: state.Rseq, Bytes: state.RseqBytes, Signature: state.RseqSignature}
}

// MayHaveSignals reports whether ptrace must read the signal queues of a proven process.
func MayHaveSignals(seen *kind.Observation) bool {
	// The kernel disarms a timer a moment before it queues the signal.
	const recently = 100 * time.Millisecond
	return seen.Pending || !seen.RealTimer.Armed && time.Since(seen.RealTimer.Expires).Abs() < recently
}

// NeedsTracer reports whether the snapshot of a frozen process is not enough: a debugger has attached, or a
// thread is in 32-bit code, in a call that [IdentifyRestarts] must name, or between two addresses.
func NeedsTracer(d *kind.TreeDump, h kind.Held, avoid image.AddressRange) bool {
	for tid, state := range h.Seen.Threads {
		c := parasite.NewContext(registersIn(state), h.Memory)
		if state.Traced || !c.Runs64Bit() || !d.Inspect && !isNamed(d, tid, c.Call) || avoid.Start <= c.Registers.PC() && c.Registers.PC() < avoid.End {
			return true
		}
	}
	return false
}

// Disturbed lists the threads of a frozen process that would see their system calls fail or start over if it
// were thawed now. A ptrace stop repairs these.
func Disturbed(h kind.Held) (tids []int) {
	for tid, state := range h.Seen.Threads {
		regs := registersIn(state)
		if c := parasite.NewContext(regs, h.Memory); c.Call.Restart == parasite.RestartNoHand && c.Registers != regs {
			tids = append(tids, tid)
		}
	}
	return tids
}

func refreshThreads(d *kind.ProcessDump) error {
	for i := range d.Process.Threads {
		t := &d.Process.Threads[i]
		if err := refreshThread(d, t, d.Seen.Threads[t.TID]); err != nil {
			return fmt.Errorf("thread %d: %w", t.TID, err)
		}
	}
	return nil
}

func refreshThread(d *kind.ProcessDump, t *image.Thread, state *kstate.ThreadState) (err error) {
	facts, known := d.Facts(t.TID)
	if state == nil || !known {
		return fmt.Errorf("%w: it is not in the snapshot", kind.ErrTryAgain)
	}
	t.RobustList, t.Rseq = state.RobustList, rseqIn(state)
	c := parasite.NewContext(registersIn(state), d.Memory)
	if !state.Traced { // or the ptrace stop has done this
		if err := settleContext(d, t, state, &c); err != nil {
			return err
		}
	}
	regs := noteContext(d, t, c)
	useFacts(t, &facts, stackPointer(&regs))
	t.SignalMask = state.SignalMask
	var buffer []byte
	select {
	case buffer = <-*xstateBuffers(d):
	default:
	}
	t.XState, err = cpu.Standardize(buffer, state.XSave, state.PKRU, d.Host.CPU)
	return err
}

var xstateBuffers = kind.PerMigration(kind.Zero[chan []byte])

// ReserveRegisters allocates the memory for the vector registers of proven threads before the freeze.
// They take up to 11 KiB each, and the page faults cost more than the copy.
func ReserveRegisters(d *kind.TreeDump) {
	buffers := make(chan []byte, d.Witness.BaselineThreads())
	for range cap(buffers) {
		buffers <- bytes.Repeat([]byte{1}, d.Host.CPU.XStateBytes)
	}
	*xstateBuffers(d) = buffers
}

// settleContext does to the copy of a frozen thread's registers what a ptrace stop and [ContinueWaits] do to the thread.
func settleContext(d *kind.ProcessDump, t *image.Thread, state *kstate.ThreadState, c *parasite.Context) error {
	if !c.Call.InSystemCall() {
		if _, err := c.AbortSequence(parasite.Rseq{Address: t.Rseq.Address, Signature: t.Rseq.Signature}, d.Memory); err != nil {
			return fmt.Errorf("%w: %w", kind.ErrTryAgain, err)
		}
		return nil
	}
	noted, ok := waitsOf(d).sleeps[t.TID]
	if !ok || state.Switches != noted.Switches+1 || !noted.NotBefore.After(d.ClocksRead) {
		return nil // it has woken up since, or may have
	}
	if timeout, ok := shortenedTimeout(c.Call, time.Until(noted.Until)); ok {
		if err := c.SetFourthArgument(timeout, d.Memory); !errors.Is(err, parasite.ErrInUse) {
			return err
		}
	}
	return nil
}

func refreshTimers(d *kind.ProcessDump) error {
	d.Then(func() error { // after the pending signals, of which one may show that the timer has expired since the snapshot
		timer := d.Seen.RealTimer
		t := image.IntervalTimer{Which: unix.ITIMER_REAL, Interval: int64(timer.Interval)}
		if timer.Armed && (time.Until(timer.Expires) > 0 || !slices.ContainsFunc(d.Process.Pending, isAlarm)) {
			t.Value = max(int64(timer.Expires.Sub(d.ClocksRead)), 1)
		}
		if d.Process.IntervalTimers = nil; t.Value != 0 || t.Interval != 0 {
			d.Process.IntervalTimers = []image.IntervalTimer{t}
		}
		return nil
	})
	return nil
}

func isAlarm(info []byte) bool { return signalNumber(info) == uintptr(unix.SIGALRM) }
