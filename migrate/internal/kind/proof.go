package kind

import (
	"cmp"
	"context"
	"io"
	"maps"
	"slices"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/marks"
	"github.com/pagurus-project/pagurus/parasite"
)

// The settings of a process are the kinds that have a Refresh step. Reading them takes ptrace and injected
// calls, so it is done once before the freeze. They are proven unchanged if the process has made no call
// that marks them, and if the part of them that anything else can change has the same value.

// A Baseline is the settings of a process at an earlier stop.
type Baseline struct {
	Process  *image.Process // nil if its settings cannot be proven
	Born     []int          // threads that Prove has added to it
	miss     string         // the cause, in that case
	warnings []migrate.Finding
	evidence evidence
	threads  map[string]int // indexes Process.Threads by [kstate.ThreadState].Settings
}

// evidence is equal at two moments only if the settings are.
type evidence struct {
	marks             uint64
	settings, threads string
}

func (o *Observation) evidence() evidence {
	return evidence{o.Marks[marks.Settings], o.Settings, o.ThreadSettings}
}

func (e evidence) sameProcess(other evidence) bool {
	return e.marks == other.marks && e.settings == other.settings
}

// A Held is a process that cannot run during a dump.
type Held struct {
	PID      int
	Target   *parasite.Process // nil: only the freezer holds it, and it has a Baseline
	Memory   io.ReaderAt       // needed without a Target
	Seen     *Observation      // nil without a Witness
	Baseline *Baseline         // nil unless Seen proves it
	Miss     string            // why it does not: see [migrate.FastPathMiss]
}

// HeldBy describes processes that ptrace has stopped and that are dumped in full.
func HeldBy(stopped []*parasite.Process) []Held {
	all := make([]Held, len(stopped))
	for i, target := range stopped {
		all[i] = Held{PID: target.PID(), Target: target}
	}
	return all
}

// View is the process in /proc.
func (h *Held) View() procfs.Process {
	if h.Target == nil {
		return procfs.Process{PID: h.PID, Thread: h.PID}
	}
	return StoppedProcess(h.Target)
}

// Prove returns the baseline of a process if an observation proves that it still holds, and otherwise the cause.
func (w *Witness) Prove(pid int, o *Observation) (_ *Baseline, miss string) {
	switch p := w.of(pid); {
	case w == nil:
		return nil, "is on a host without the fast path"
	case p == nil:
		return nil, "shares its tables, or cannot be observed"
	case o == nil:
		return nil, missUnobserved
	case o.Unusual != "":
		return nil, o.Unusual
	case p.baseline == nil:
		return nil, "is new"
	case p.baseline.Process == nil:
		return nil, p.baseline.miss
	case o.evidence() == p.baseline.evidence:
		return p.baseline, ""
	case o.evidence().marks != p.baseline.evidence.marks:
		return nil, "called " + cmp.Or(w.marks.FirstCall(p.kernelPID), "an unknown system call")
	case !o.evidence().sameProcess(p.baseline.evidence):
		return nil, missChanged
	default:
		return p.baseline.withThreads(o)
	}
}

const missChanged = "has a changed limit, signal action or other setting"

// withThreads adapts a baseline to threads that have come and gone. A new thread takes the settings of
// an unchanged one of its class, as it would in a full dump: see [ProcessDump.Distinct].
func (b *Baseline) withThreads(o *Observation) (_ *Baseline, miss string) {
	if main := o.Threads[b.Process.PID]; main == nil {
		return nil, missUnobserved
	} else if _, same := b.threads[string(main.Settings)]; !same {
		return nil, missChanged
	}
	class := func(tid int) [2]string { return [2]string{o.Facts[tid].Class, string(o.Threads[tid].Scheduling)} }
	models := make(map[[2]string]int)
	for tid, t := range o.Threads {
		if at, same := b.threads[string(t.Settings)]; same {
			models[class(tid)] = at
		}
	}
	now, p := *b, *b.Process
	now.Process, p.Threads = &p, append(make([]image.Thread, 0, len(o.Threads)), p.Threads[0])
	for _, tid := range slices.Sorted(maps.Keys(o.Threads)) {
		at, known := b.threads[string(o.Threads[tid].Settings)]
		if !known {
			if at, known = models[class(tid)]; !known {
				return nil, "has a new or changed thread with settings of its own"
			}
			now.Born = append(now.Born, tid)
		}
		if t := b.Process.Threads[at]; tid != p.PID {
			t.TID = tid
			p.Threads = append(p.Threads, t)
		}
	}
	return &now, ""
}

const missUnobserved = "has a thread that has exited or did not stop"

// HasBaseline reports whether the settings of a process may turn out to be proven.
func (w *Witness) HasBaseline(pid int) bool {
	p := w.of(pid)
	return p != nil && p.baseline != nil && p.baseline.Process != nil
}

// BaselineThreads counts the threads of all baselines. The Witness must not be nil.
func (w *Witness) BaselineThreads() (n int) {
	for pid, p := range w.processes {
		if w.HasBaseline(pid) {
			n += len(p.baseline.Process.Threads)
		}
	}
	return n
}

// WantsBaseline reports whether a running process is worth a stop: it has no baseline, or its settings have
// changed but have stayed the same since the previous call. A process that keeps changing them is left alone.
func (w *Witness) WantsBaseline(pid int) bool {
	o := w.Observe(pid)
	if o == nil || o.Unusual != "" {
		return false
	}
	p, now := w.of(pid), o.evidence()
	last := p.last
	switch p.last = now; {
	case p.baseline == nil:
		return true
	case !now.sameProcess(p.baseline.evidence):
		return now.sameProcess(last)
	case now != last || now == p.baseline.evidence:
		return false
	}
	proven, _ := w.Prove(pid, o)
	return proven == nil
}

// TakeBaseline stores the settings of a stopped process. read dumps them into the only process of a new image, and
// returns why they cannot be proven, or "". Its findings do not count: a process with a blocker gets no baseline.
func (d *TreeDump) TakeBaseline(target *parasite.Process, read func(*TreeDump, Held) (miss string, err error)) error {
	pid := target.PID()
	p, before := d.Witness.of(pid), d.Witness.ObserveParked(pid)
	if p == nil {
		return nil
	}
	p.baseline = &Baseline{miss: missUnobserved}
	if before == nil || before.Unusual != "" {
		return nil
	}
	apart := *d
	apart.Findings, apart.ForBaseline = &Findings{}, true
	apart.BeginImage()
	apart.Image.Processes = make([]image.Process, 1)
	miss, err := read(&apart, Held{PID: pid, Target: target, Seen: before})
	after := d.Witness.ObserveParked(pid)
	if after == nil {
		return err
	}
	for k := range p.ours {
		p.ours[k] += after.Marks[k] - before.Marks[k]
	}
	p.baseline.evidence, p.baseline.miss = before.evidence(), cmp.Or(miss, "changed while its settings were read")
	_ = d.Witness.marks.ForgetFirstCall(p.kernelPID) // it serves only the report
	if err == nil && miss == "" && len(apart.Blockers) == 0 && after.Settings == before.Settings && after.ThreadSettings == before.ThreadSettings {
		p.baseline.Process, p.baseline.warnings = &apart.Image.Processes[0], apart.Warnings
		p.baseline.threads = make(map[string]int, len(after.Threads))
		for i := range p.baseline.Process.Threads {
			p.baseline.threads[string(after.Threads[p.baseline.Process.Threads[i].TID].Settings)] = i
		}
	}
	return err
}

// CopyTo starts a process of an image with the baseline. They share slices, which nothing changes in place.
func (b *Baseline) CopyTo(p *image.Process) {
	*p = *b.Process
	p.Threads = slices.Clone(p.Threads)
}

// Unchanged is the Refresh step of a kind that has nothing to add to its baseline.
func Unchanged(*ProcessDump) error { return nil }

// eachHeld calls f for processes in turn or in parallel. One that is dumped by injected calls has it called on its tracer's thread.
func (d *TreeDump) eachHeld(ctx context.Context, held []Held, inTurn bool, f func(i int) error) error {
	var injected, proven []int
	var targets []*parasite.Process
	for i := range held {
		if held[i].Baseline == nil || d.Verify {
			injected, targets = append(injected, i), append(targets, held[i].Target)
		} else {
			proven = append(proven, i)
		}
	}
	if !inTurn {
		if err := InParallel(len(proven), func(i int) error { return f(proven[i]) }); err != nil {
			return err
		}
		return parasite.Each(targets, func(i int) error { return f(injected[i]) })
	}
	for i := range held {
		err := context.Cause(ctx)
		if err == nil && slices.Contains(injected, i) {
			err = held[i].Target.Tracer().Do(func() error { return f(i) })
		} else if err == nil {
			err = f(i)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
