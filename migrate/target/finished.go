package target

import (
	"context"
	"fmt"
	"slices"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
)

// finishedThreads are the threads of one skeleton that were finished during pre-copy: see package task.
type finishedThreads struct {
	from    *image.Process // of the inventory; nil until they have been chosen
	threads kind.Finished
}

// finishThreads finishes the threads of each skeleton once, after a round. Post-copy keeps pages missing, which parking would touch.
func (s *Shell) finishThreads(ctx context.Context) error {
	inventory, mode := s.config.Inventory, s.config.Options.Mode
	if s.host.noFastPath || mode == migrate.ModePostCopy || mode == migrate.ModeHybrid {
		return nil
	}
	var r *kind.TreeRestore
	for _, p := range s.builder.processes {
		from := kind.MemberOf(inventory, p.PID())
		if from == nil || p.space == 0 || p.finished.from != nil {
			continue
		}
		p.finished.from = from
		fits := task.FitsLayout(p.mappings)
		threads := slices.DeleteFunc(slices.Clone(from.Threads), func(t image.Thread) bool {
			return p.Thread(t.TID) == nil || !task.CanFinish(from, &t) || !fits(&t)
		})
		if len(threads) == 0 || !task.ShareFilters(from) || !task.MayFinishEarly() {
			continue
		}
		if r == nil {
			r = lifecycle.NewRestore(inventory, lifecycle.RestoreOptions{Namespace: s.namespace(), Threads: s.host.threads, Consent: s.config.Options.Consent()})
		}
		if r.Shares() {
			continue
		}
		if err := p.Tracer().Do(func() error { return lifecycle.FinishThreads(ctx, r, p.Process, *from, threads) }); err != nil {
			return fmt.Errorf("finishing the threads of process %d during pre-copy: %w", p.PID(), err)
		}
		p.finished.threads = make(kind.Finished, len(threads))
		for i := range threads {
			p.finished.threads[threads[i].TID] = &threads[i]
		}
	}
	return nil
}

// retire ends the finished threads that which selects. The next setThreads creates them again.
func (p *process) retire(ctx context.Context, which func(*image.Thread) bool) error {
	for tid, t := range p.finished.threads {
		if !which(t) {
			continue
		}
		delete(p.finished.threads, tid)
		if err := task.Retire(ctx, p.Thread(tid)); err != nil {
			return err
		}
	}
	return nil
}

func (p *process) retireAll(ctx context.Context) error {
	return p.retire(ctx, func(*image.Thread) bool { return true })
}

// retireUnfit comes before a layout is applied that replaces some ranges.
func (p *process) retireUnfit(ctx context.Context, wanted []image.Mapping, unmapped []image.AddressRange) error {
	if len(p.finished.threads) == 0 {
		return nil
	}
	fits := task.FitsLayout(wanted)
	return p.retire(ctx, func(t *image.Thread) bool {
		area := image.AddressRange{Start: t.Rseq.Address, End: t.Rseq.Address + uint64(t.Rseq.Bytes)}
		return !fits(t) || slices.ContainsFunc(unmapped, func(r image.AddressRange) bool { return r.Start < area.End && area.Start < r.End })
	})
}

// retireChanged retires the threads that the final image has with other settings, and returns those that stay.
func (s *Shell) retireChanged(ctx context.Context, m *image.Image) ([]kind.Finished, error) {
	// A ring's owner makes calls, and a process that shares memory could drive a privileged skeleton.
	unusual := slices.ContainsFunc(m.Processes, func(p image.Process) bool { return p.Shares != 0 }) ||
		slices.ContainsFunc(m.Files, func(f image.File) bool { return f.Ring != nil })
	all := make([]kind.Finished, len(m.Processes))
	for i, p := range s.builder.processes {
		now, kept := &m.Processes[i], make(map[int]bool, len(p.finished.threads))
		if len(p.finished.threads) > 0 && !unusual && task.ShareFilters(now) {
			for j := range now.Threads {
				t := &now.Threads[j]
				if was := p.finished.threads[t.TID]; was != nil && task.StillFinished(p.finished.from, now, was, t) {
					kept[t.TID] = true
				}
			}
		}
		if len(kept) < len(p.finished.threads) {
			if err := s.awaitPages(); err != nil {
				return nil, err
			}
			if err := p.retire(ctx, func(t *image.Thread) bool { return !kept[t.TID] }); err != nil {
				return nil, err
			}
		}
		all[i] = p.finished.threads
	}
	return all, nil
}
