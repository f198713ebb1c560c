package kind

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/marks"
)

// A Witness gathers the evidence that processes have not changed: their system call marks, and snapshots.
// A nil Witness has none. Observe may run for several processes at a time; the other methods run alone.
type Witness struct {
	snapshots *kstate.SnapshotReader
	marks     *marks.Watcher
	processes map[int]*watched
}

// watched is the evidence about one process.
type watched struct {
	camera    *kstate.Camera // nil: nothing is ever proven of it
	kernelPID uint32
	baseline  *Baseline
	ours      marks.Counts // calls that were injected for baselines
	last      evidence     // at the previous call of WantsBaseline
	usedRing  bool         // at any observation
}

// An Observation is a process at one moment.
type Observation struct {
	*kstate.Snapshot
	Marks marks.Counts // read after the snapshot
}

// NewWitness attaches the tracepoint.
func NewWitness(snapshots *kstate.SnapshotReader, layout *marks.Layout) (*Witness, error) {
	watcher, err := layout.Watch()
	if err != nil {
		return nil, err
	}
	return &Witness{snapshots: snapshots, marks: watcher, processes: make(map[int]*watched)}, nil
}

// Watch starts to count the calls of a process, unless it is known. After a failure it stays unproven.
func (w *Witness) Watch(pid int) {
	if w == nil || w.processes[pid] != nil {
		return
	}
	p := &watched{}
	w.processes[pid] = p
	camera, err := w.snapshots.Open(pid)
	if err != nil {
		return
	}
	if s, err := camera.Take(); err == nil && w.marks.Add(s.KernelPID) == nil {
		p.camera, p.kernelPID, p.usedRing = camera, s.KernelPID, s.UsesRing
		return
	}
	_ = camera.Close()
}

// Distrust gives a process up for good, because calls of another process can change it.
func (w *Witness) Distrust(pid int) {
	if w != nil {
		w.Forget(pid)
		w.processes[pid] = &watched{}
	}
}

// Forget discards the evidence about a process that has exited or executed another program.
func (w *Witness) Forget(pid int) {
	if p := w.of(pid); p != nil {
		_, _ = p.camera.Close(), w.marks.Remove(p.kernelPID) // a count that stays only keeps its PID unproven
	}
	if w != nil {
		delete(w.processes, pid)
	}
}

// of returns nil unless the process is being watched.
func (w *Witness) of(pid int) *watched {
	if w == nil || w.processes[pid] == nil || w.processes[pid].camera == nil {
		return nil
	}
	return w.processes[pid]
}

// Marks returns the counts of a process since Watch. It fails for a process that was seen to use io_uring, which
// can discard memory (IORING_OP_MADVISE) without a system call.
func (w *Witness) Marks(pid int) (counts marks.Counts, ok bool) {
	p := w.of(pid)
	if p == nil || p.usedRing {
		return counts, false
	}
	return w.counts(p)
}

func (w *Witness) counts(p *watched) (marks.Counts, bool) {
	counts, err := w.marks.Counts(p.kernelPID)
	for k := range counts {
		counts[k] -= p.ours[k]
	}
	return counts, err == nil
}

// Observe returns the state of a process that may be running, or nil. It is valid until the next call for that process.
func (w *Witness) Observe(pid int) *Observation {
	p := w.of(pid)
	if p == nil {
		return nil
	}
	s, err := p.camera.Take()
	counts, ok := w.counts(p)
	if err != nil || !ok || s.KernelPID != p.kernelPID {
		return nil
	}
	p.usedRing = p.usedRing || s.UsesRing
	return &Observation{s, counts}
}

// ObserveParked is Observe for a frozen or stopped process. The kernel reports that state just before the last
// thread leaves its CPU, so it may have to wait. The result is nil if some thread is not parked by then.
func (w *Witness) ObserveParked(pid int) *Observation {
	const tries, firstPause = 8, 20 * time.Microsecond
	for try := range tries {
		o := w.Observe(pid)
		if o == nil || o.parked() {
			return o
		}
		_ = unix.Nanosleep(new(unix.NsecToTimespec(int64(firstPause<<try))), nil) // it may be shorter
	}
	return nil
}

func (o *Observation) parked() bool {
	for _, t := range o.Threads {
		if !t.Parked {
			return false
		}
	}
	return o.Complete
}

// Close detaches the tracepoint, which can take tens of milliseconds.
func (w *Witness) Close() error {
	if w == nil {
		return nil
	}
	var errs []error
	for _, p := range w.processes {
		if p.camera != nil {
			errs = append(errs, p.camera.Close())
		}
	}
	return errors.Join(append(errs, w.marks.Close())...)
}
