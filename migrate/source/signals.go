package source

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/parasite"
)

// Signals that reach the frozen copy after its image was taken follow the process by the page stream, which does not outlive
// either agent. So they are in the plan before the copy is killed, and until the destination says that it has delivered them:
// what is left there in the end is told of.

// A signalForwarder sends late signals to the destination.
type signalForwarder struct {
	*attempt
	stream     *stream
	signalled  chan bool // reports their delivery; closed when the destination stops replying
	signalsDue time.Time // deadline for that report; zero if none were sent
}

// forwardSignals notes those signals, sends them and ends the stream.
func (f *signalForwarder) forwardSignals(ctx context.Context) error {
	if f.plan.SignalsNoted {
		return nil
	}
	if f.recovered { // there is no stream, and no image that tells which of them are late
		f.noteSignals(f.pendingSignals())
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, forwardTimeout)
	defer cancel()
	late, err := f.lateSignals()
	if err != nil {
		f.noteSignals(f.pendingSignals())
		return err
	}
	f.noteSignals(f.setsOf(late))
	if !late.Empty() {
		payload, err := late.Encode()
		if err != nil {
			return fmt.Errorf("encoding late signals: %w", err)
		}
		if err := f.stream.sender.Message(ctx, wire.KindSignals, payload); err != nil {
			return fmt.Errorf("forwarding late signals: %w", err)
		}
		f.signalsDue = time.Now().Add(forwardTimeout)
	}
	_ = f.stream.sender.Close(ctx) // a destination that cannot deliver them hangs up: they stay in the plan
	return nil
}

func (f *signalForwarder) noteSignals(sets map[int]uint64) {
	f.plan.SignalsNoted = true
	if !f.plan.Checkpoint { // which has ended the process
		f.plan.Signals = sets
	}
	_ = f.save() // or the next agent looks for itself
}

// awaitSignalled waits for the destination's word about signals that were sent.
func (f *signalForwarder) awaitSignalled() {
	if len(f.plan.Signals) == 0 || f.signalsDue.IsZero() {
		return
	}
	var delivered bool
	select {
	case delivered = <-f.signalled:
	case <-time.After(time.Until(f.signalsDue)):
		delivered = len(f.signalled) > 0 && <-f.signalled // a word that has waited counts
	}
	if delivered {
		f.noteSignals(nil)
	}
}

// lostSignals tells people of those that are left in the plan; it is empty if none is.
func lostSignals(p Plan) string {
	var lost []string
	for _, process := range p.Processes {
		var names []string
		for signal := syscall.Signal(1); signal <= 64; signal++ {
			if p.Signals[process.PID]&bitOf(signal) != 0 {
				names = append(names, cmp.Or(unix.SignalName(signal), signal.String()))
			}
		}
		if len(names) > 0 {
			lost = append(lost, fmt.Sprintf("%s to process %d", strings.Join(names, " and "), process.PID))
		}
	}
	if len(lost) == 0 {
		return ""
	}
	return migrate.SignalsLost + strings.Join(lost, ", ")
}

func bitOf(signal syscall.Signal) uint64 { return 1 << (signal - 1) }

// pendingSignals are all that wait for the tree, as Plan.Signals has them. Who is gone has none.
func (f *signalForwarder) pendingSignals() map[int]uint64 {
	sets := make(map[int]uint64)
	for _, p := range f.processes {
		proc := procfs.Process{PID: p.PID}
		threads, _ := proc.Threads()
		for _, tid := range threads {
			if status, err := proc.ThreadStatus(tid); err == nil && status.SigPnd|status.ShdPnd != 0 {
				sets[p.PID] |= status.SigPnd | status.ShdPnd
			}
		}
	}
	return sets
}

// setsOf returns signals as Plan.Signals has them.
func (f *signalForwarder) setsOf(late *wire.Signals) map[int]uint64 {
	here := make(map[int]int, len(f.processes))
	for _, p := range f.processes {
		here[ns.Own(f.dump).Of(p.PID)] = p.PID
	}
	sets := make(map[int]uint64)
	for _, p := range late.Processes {
		all := slices.Clone(p.Shared)
		for _, t := range p.Threads {
			all = append(all, t.Pending...)
		}
		for _, info := range all {
			sets[here[p.PID]] |= bitOf(syscall.Signal((*parasite.SigInfo)(info).Signal()))
		}
	}
	return sets
}

// lateSignals are those that are pending now and not in the image.
func (f *signalForwarder) lateSignals() (*wire.Signals, error) {
	late := &wire.Signals{}
	for i, p := range f.processes {
		if p.Exited() {
			continue // killed by somebody; it takes its signals along
		}
		if p.Stopped == nil || p.Stopped.First() == nil {
			return nil, fmt.Errorf("reading the pending signals of process %d: %w", p.PID, parasite.ErrGone)
		}
		known := &f.image.Processes[i]
		shared, err := p.Stopped.First().PendingSignals(true)
		if err != nil {
			return nil, err
		}
		signals := wire.ProcessSignals{PID: ns.Own(f.dump).Of(p.PID), Shared: lateOf(shared, known.Pending)}
		for j := range known.Threads {
			t := &known.Threads[j]
			own, err := p.Stopped.Thread(t.TID).PendingSignals(false)
			if err != nil {
				return nil, err
			}
			if l := lateOf(own, t.Pending); len(l) > 0 {
				signals.Threads = append(signals.Threads, wire.ThreadSignals{TID: ns.Own(f.dump).Of(t.TID), Pending: l})
			}
		}
		late.Processes = append(late.Processes, signals)
	}
	return late, nil
}

// lateOf are the signals of now that were not known, each as often as it is
// pending more often than before.
func lateOf(now []parasite.SigInfo, known [][]byte) [][]byte {
	seen := make(map[parasite.SigInfo]int)
	for _, info := range known {
		var s parasite.SigInfo
		copy(s[:], info)
		seen[s]++
	}
	var late [][]byte
	for _, s := range now {
		switch {
		case seen[s] > 0:
			seen[s]--
		case !fromTimer(&s):
			late = append(late, slices.Clone(s[:]))
		}
	}
	return late
}

// fromTimer reports whether one of the process's own timers has sent a signal:
// these have moved with it, and run there too (sigaction(2), si_code).
func fromTimer(s *parasite.SigInfo) bool {
	const siKernel, siTimer = 0x80, -2
	switch unix.Signal(s.Signal()) {
	case unix.SIGALRM, unix.SIGVTALRM, unix.SIGPROF:
		return s.Code() == siTimer || s.Code() == siKernel
	}
	return s.Code() == siTimer
}
