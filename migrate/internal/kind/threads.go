package kind

import (
	"iter"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/parasite"
)

// Most threads of a process have the same settings. One BPF pass sorts them into classes, and a kind
// that uses Distinct reads one thread of each class. A kind that loops over all threads reads them all.

// threadFacts is the result of that pass, by thread ID. It is empty without BPF.
type threadFacts map[int]kstate.Thread

func (d *ProcessDump) readThreads() {
	if d.Seen != nil {
		d.threads = d.Seen.Facts
	} else if len(d.Process.Threads) > 1 {
		d.threads, _ = d.Readers.Threads.Threads(d.Proc) // or every thread is read in full
	}
	d.models = make([]int, len(d.Process.Threads))
	first := make(map[string]int)
	for i := range d.models {
		d.models[i] = i
		if facts, ok := d.threads[d.Process.Threads[i].TID]; ok {
			if model, known := first[facts.Class]; known {
				d.models[i] = model
			} else {
				first[facts.Class] = i
			}
		}
	}
}

// Distinct yields the first thread of each class. After the functions that the loop has passed to Then, share
// (which may be nil) copies the result to the other threads. Use it only for state that [kstate.Thread].Class covers.
func (d *ProcessDump) Distinct(share func(to, from *image.Thread)) iter.Seq[*image.Thread] {
	threads := d.Process.Threads
	return func(yield func(*image.Thread) bool) {
		for i, model := range d.models {
			if model == i && !yield(&threads[i]) {
				return
			}
		}
		if share == nil {
			return
		}
		d.Then(func() error {
			for i, model := range d.models {
				if model != i {
					share(&threads[i], &threads[model])
				}
			}
			return nil
		})
	}
}

// Facts returns what the BPF pass has read of a thread.
func (d *ProcessDump) Facts(tid int) (kstate.Thread, bool) {
	facts, ok := d.threads[tid]
	return facts, ok
}

// EachThread has all unfinished threads of the skeleton make calls at the same time; those of the first thread are
// queued. Every call must succeed, and fill must only add calls: see [parasite.Process.RunTogether].
func (r *ProcessRestore) EachThread(fill func(*parasite.Batch, *image.Thread)) error {
	const room = parasite.ScratchBytes * 3 / 4 // supplementary groups can be many
	var tids []int
	var threads []*image.Thread
	var first *image.Thread
	for t := range r.Unfinished() {
		if t.TID == r.Shell.First().TID() {
			first = t
		} else {
			tids, threads = append(tids, t.TID), append(threads, t)
		}
	}
	if first != nil {
		r.Queue().add(room, func(b *parasite.Batch) { fill(b, first) })
	}
	if len(tids) == 0 {
		return nil
	}
	return r.Shell.RunTogether(r.Ctx, tids, func(i int, b *parasite.Batch) { fill(b, threads[i]) })
}
