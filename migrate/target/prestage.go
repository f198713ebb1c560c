package target

import (
	"context"
	"fmt"
	"slices"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/parasite"
)

// inventoryRestore returns the context of pre-staging. It owns nothing.
func (s *Shell) inventoryRestore() *kind.TreeRestore {
	return lifecycle.NewRestore(s.config.Inventory, lifecycle.RestoreOptions{
		Prestaged: &s.early, Namespace: s.namespace(), Seen: s.files.seen, Threads: s.host.threads, Consent: s.config.Options.Consent(),
	})
}

// prestage applies the inventory after a round, so that the freeze has to set only what has changed.
func (s *Shell) prestage(ctx context.Context) error {
	s.early.Verify, s.early.NoFastPath = s.config.Options.Verify, s.host.noFastPath
	if s.rights != nil { // a restricted user's settings are checked with the final image
		return nil
	}
	r := s.inventoryRestore()
	if s.early.Skeletons == nil {
		s.early.Skeletons = make(map[*parasite.Process]*image.Process)
		if err := lifecycle.Prepare(ctx, r, false); err != nil {
			return err
		}
	}
	var shells []*parasite.Process
	for _, p := range s.builder.processes {
		p.warmProc()
		if err := p.prestageProtection(ctx); err != nil {
			return fmt.Errorf("pre-staging the memory protection of process %d: %w", p.PID(), err)
		}
		from := kind.MemberOf(r.Image, p.PID())
		if from == nil || from.Shares != 0 || p.space == 0 || s.early.Skeletons[p.Process] != nil {
			continue
		}
		if !s.host.noFastPath && !r.Shares() && !s.config.Options.Mode.Lazy() { // parking would touch missing pages
			p.finished = p.finishable(from)
		}
		shells = append(shells, p.Process)
		r.Processes = append(r.Processes, &kind.ProcessRestore{TreeRestore: r, Ctx: ctx, Shell: p.Process, Process: from, Finished: p.finished})
	}
	err := parasite.Each(shells, func(i int) error { return lifecycle.PrepareSkeleton(r.Processes[i]) })
	for _, p := range r.Processes {
		s.early.Skeletons[p.Shell] = p.Process
	}
	return err
}

// finishable returns the threads that can be finished during pre-copy: see package task.
func (p *process) finishable(from *image.Process) kind.Finished {
	if len(from.Threads) == 1 || !task.ShareFilters(from) || !task.MayFinishEarly() {
		return nil
	}
	threads, fits := make(kind.Finished), task.FitsLayout(p.mappings)
	for i := range from.Threads {
		if t := &from.Threads[i]; p.Thread(t.TID) != nil && task.CanFinish(from, t) && fits(t) {
			threads[t.TID] = t
		}
	}
	return threads
}

// retire ends the finished threads that which selects. The next setThreads creates them again.
func (p *process) retire(ctx context.Context, which func(*image.Thread) bool) error {
	for tid, t := range p.finished {
		if !which(t) {
			continue
		}
		delete(p.finished, tid)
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
	if len(p.finished) == 0 {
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
		now, kept := &m.Processes[i], make(map[int]bool, len(p.finished))
		if len(p.finished) > 0 && !unusual && task.ShareFilters(now) {
			for j := range now.Threads {
				t := &now.Threads[j]
				if was := p.finished[t.TID]; was != nil && task.StillFinished(s.early.Skeletons[p.Process], now, was, t) {
					kept[t.TID] = true
				}
			}
		}
		if len(kept) < len(p.finished) {
			if err := s.awaitPages(); err != nil {
				return nil, err
			}
			if err := p.retire(ctx, func(t *image.Thread) bool { return !kept[t.TID] }); err != nil {
				return nil, err
			}
		}
		all[i] = p.finished
	}
	return all, nil
}
