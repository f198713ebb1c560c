package kind

import (
	"context"
	"fmt"
	"slices"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/parasite"
)

// A ProcessDump is the taking of one process's image. It has three steps, so
// that all remote calls of a thread are made in one batch: every kind's dump
// reads /proc and adds its calls; the batches run; what dump has left to do
// with the results (then) is done.
type ProcessDump struct {
	*TreeDump
	Ctx  context.Context
	Proc procfs.Process
	Held
	Process *image.Process

	batches  map[int]*parasite.Batch
	after    []func() error
	statuses map[int]procfs.Status // that were read, by thread
	files    []kstate.File         // its descriptors, if a BPF pass has read them
	threads  threadFacts
	models   []int // for each thread, the index of the first one of its class
}

// First is the thread that is asked on behalf of the process.
func (d *ProcessDump) First() int { return d.Process.Threads[0].TID }

// Batch is the batch of one thread.
func (d *ProcessDump) Batch(tid int) *parasite.Batch {
	b := d.batches[tid]
	if b == nil {
		b = d.Target.Thread(tid).Batch(d.Ctx)
		if d.batches == nil {
			d.batches = make(map[int]*parasite.Batch)
		}
		d.batches[tid] = b
	}
	return b
}

// Status is what the kernel shows of a thread, which stands still: several kinds
// look at it.
func (d *ProcessDump) Status(tid int) (procfs.Status, error) {
	if s, ok := d.statuses[tid]; ok {
		return s, nil
	}
	s, err := d.Proc.ThreadStatus(tid)
	if err == nil {
		if d.statuses == nil {
			d.statuses = make(map[int]procfs.Status)
		}
		d.statuses[tid] = s
	}
	return s, err
}

// Then leaves f to be done when the batches of the process have run. Of a kind that is dumped in turn it makes no more calls.
func (d *ProcessDump) Then(f func() error) { d.after = append(d.after, f) }

// ReadProcesses reads all kinds of the image's processes, and releases our memory there.
func (d *TreeDump) ReadProcesses(ctx context.Context, kinds []Process, held []Held) error {
	defer tablesOf(d).Close()
	all := make([]ProcessDump, len(held))
	files := make([][]kstate.File, len(held))
	if !d.ForBaseline {
		_ = InParallel(len(held), func(i int) error { // never fails
			files[i], _ = d.Readers.Files.Files(procfs.Process{PID: held[i].PID}) // or /proc is read
			return nil
		})
		d.notePipeEnds(files)
	}
	err := d.eachHeld(ctx, held, true, func(i int) error {
		defer d.About(ProcessSubject(i))()
		all[i] = ProcessDump{TreeDump: d, Ctx: ctx, Proc: held[i].View(), Held: held[i], Process: &d.Image.Processes[i], files: files[i]}
		all[i].readThreads()
		all[i].repeatWarnings()
		return all[i].ask(kinds, true)
	})
	if err != nil {
		return err
	}
	found := make([]Findings, len(all))
	err = d.eachHeld(ctx, held, false, func(i int) error {
		tree, apart := *d, all[i]
		found[i].subject, tree.Findings, apart.TreeDump, apart.after = ProcessSubject(i), &found[i], &tree, nil
		return apart.run(kinds)
	})
	for _, f := range found {
		d.Blockers, d.Warnings = append(d.Blockers, f.Blockers...), append(d.Warnings, f.Warnings...)
	}
	for i := 0; i < len(all) && err == nil; i++ {
		end := d.About(ProcessSubject(i))
		err = all[i].RunAfter()
		end()
	}
	return err
}

// repeatWarnings adds the warnings about the settings of a proven process.
func (d *ProcessDump) repeatWarnings() {
	if d.Baseline == nil {
		return
	}
	for _, w := range d.Baseline.warnings {
		w.Subject = d.subject
		d.Warnings = append(d.Warnings, w)
	}
}

// ask has the kinds begin that are dumped in turn, or the others.
func (d *ProcessDump) ask(kinds []Process, inTurn bool) error {
	for _, k := range kinds {
		if k.Refresh != nil && d.Baseline != nil {
			k.Dump = k.Refresh
		}
		if k.Dump == nil || k.DumpsInTurn != inTurn || (d.Process.Shares & k.PartOf).Memory() {
			continue
		}
		if d.Ctx.Err() != nil {
			return context.Cause(d.Ctx)
		}
		done := len(d.after)
		if err := k.Dump(d); err != nil {
			return fmt.Errorf("reading %s of process %d: %w", k.Name, d.Proc.PID, err)
		}
		for i, f := range d.after[done:] {
			d.after[done+i] = func() error {
				if err := f(); err != nil {
					return fmt.Errorf("reading %s of process %d: %w", k.Name, d.Proc.PID, err)
				}
				return nil
			}
		}
	}
	return nil
}

// run completes the dump of one process.
func (d *ProcessDump) run(kinds []Process) error {
	if err := d.read(kinds); err != nil {
		return err
	}
	if err := d.verifySettings(kinds); err != nil || d.Target == nil {
		return err
	}
	return d.Target.ReleaseScratch(d.Ctx)
}

// read reads the kinds that are not dumped in turn, and makes the calls of all.
func (d *ProcessDump) read(kinds []Process) error {
	if err := d.ask(kinds, false); err != nil {
		return err
	}
	for i := range slices.Backward(d.Process.Threads) { // the first one asks for timers: it is last, as they go on
		tid := d.Process.Threads[i].TID
		if d.batches[tid] == nil {
			continue
		}
		if d.Ctx.Err() != nil {
			return context.Cause(d.Ctx)
		}
		if err := d.batches[tid].Run(d.Ctx); err != nil {
			return fmt.Errorf("reading the state of thread %d: %w", tid, err)
		}
	}
	return d.RunAfter()
}

// RunAfter does what Then has left.
func (d *ProcessDump) RunAfter() error {
	defer func() { d.after = nil }()
	for _, f := range d.after {
		if err := f(); err != nil {
			return err
		}
	}
	return nil
}

// StoppedProcess is the /proc view of a stopped process, until one of its threads exits.
func StoppedProcess(p *parasite.Process) procfs.Process {
	view := procfs.Process{PID: p.PID()}
	if first := p.First(); first != nil && first.TID() == view.PID {
		view.Thread = view.PID
	}
	return view
}
