package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/parasite"
)

// A process is one process of the shell.
type process struct {
	*parasite.Process
	parent   *process     // nil: it stays behind
	shares   image.Shares // with that
	signal   unix.Signal  // that it gets at this one's end
	space    uint32
	session  int
	tty      int             // its controlling terminal at the source
	mappings []image.Mapping // what stands in it now, the kernel's own left out

	applied   []image.Mapping // the last layout of its current space
	finished  kind.Finished
	protected []image.Mapping // see prestageProtection
	pooled    bool            // giveTracers has placed it
	warm      bool            // see warmProc
}

// warmProc looks up the files in /proc that the freeze reads. The first lookup costs more than the read.
func (p *process) warmProc() {
	if p.warm {
		return
	}
	p.warm = true
	for _, name := range []string{"stat", "status"} {
		_ = unix.Access(fmt.Sprintf("/proc/%d/task/%[1]d/%s", p.PID(), name), unix.F_OK) // the freeze reports a failure
	}
}

func processOf(all []*process, pid int) *process {
	if i := slices.IndexFunc(all, func(p *process) bool { return p.PID() == pid }); i >= 0 {
		return all[i]
	}
	return nil
}

// lead makes a process the leader of a session.
func (p *process) lead(ctx context.Context) error {
	if _, err := p.First().Syscall(ctx, unix.SYS_SETSID); err != nil {
		return fmt.Errorf("making process %d a session leader: %w", p.PID(), err)
	}
	p.session, p.tty = p.PID(), 0
	return nil
}

func (p *process) clone(ctx context.Context, args parasite.CloneArgs) (*parasite.Process, error) {
	if args.Flags&unix.CLONE_SIGHAND == 0 {
		args.Flags |= task.ClearHandlers
	}
	return p.CloneProcess(ctx, args)
}

// cloneWhole makes a child with the memory that has arrived for its parent: the kernel keeps it once, until one of them is written
// to, as after fork(2) at the source.
func (p *process) cloneWhole(ctx context.Context, args parasite.CloneArgs) (*process, error) {
	child, err := p.clone(ctx, args)
	return &process{Process: child, session: p.session, tty: p.tty, mappings: slices.Clone(p.mappings), protected: slices.Clone(p.protected)}, err
}

// cloneEmpty makes a child without the memory that has arrived for its parent: to copy the page tables takes long.
func (p *process) cloneEmpty(ctx context.Context, args parasite.CloneArgs) (*process, error) {
	filled := make([]image.AddressRange, len(p.mappings))
	for i := range p.mappings {
		filled[i] = p.mappings[i].AddressRange
	}
	if err := p.each(ctx, filled, unix.SYS_MADVISE, unix.MADV_DONTFORK); err != nil {
		return nil, err
	}
	child, err := p.clone(ctx, args)
	return &process{Process: child, session: p.session, tty: p.tty}, errors.Join(err, p.each(ctx, filled, unix.SYS_MADVISE, unix.MADV_DOFORK))
}

// clearOut unmaps what the process was launched with.
func (p *process) clearOut(ctx context.Context, wanted []image.Mapping) error {
	if err := p.moveScratchAway(ctx, wanted); err != nil {
		return err
	}
	p.mappings, p.protected = nil, nil
	vmas, err := procfs.Process{PID: p.PID()}.Maps()
	if err != nil {
		return err
	}
	scratch := uint64(p.Scratch().Code)
	var all []image.AddressRange
	for i := range vmas {
		v := &vmas[i]
		if v.Start >= scratch && v.End <= scratch+parasite.ScratchBytes || v.Name == "[vsyscall]" || kind.IsKernelMapping(v.Name) {
			continue
		}
		all = append(all, image.AddressRange{Start: v.Start, End: v.End})
	}
	return p.unmap(ctx, all)
}

// setThreads makes and ends threads until the process has just these.
func (p *process) setThreads(ctx context.Context, tids []int) error {
	sorted := slices.Sorted(slices.Values(tids))
	err := p.retire(ctx, func(t *image.Thread) bool {
		_, stays := slices.BinarySearch(sorted, t.TID)
		return !stays
	})
	if err != nil {
		return err
	}
	for _, tid := range p.ThreadIDs() {
		if _, stays := slices.BinarySearch(sorted, tid); stays {
			continue
		}
		if tid == p.PID() {
			return fmt.Errorf("removing the main thread of process %d: %w", tid, errors.ErrUnsupported)
		}
		if _, err := p.Thread(tid).Syscall(ctx, unix.SYS_EXIT, 0); !errors.Is(err, parasite.ErrGone) {
			return fmt.Errorf("terminating thread %d of the skeleton process: %w", tid, err)
		}
	}
	for _, tid := range tids {
		if p.Thread(tid) != nil {
			continue
		}
		if _, err := p.CloneThread(ctx, tid); err != nil {
			return pidTaken(err, tid, p.PID())
		}
	}
	return nil
}

// moveScratchAway makes sure that the memory through which the shell is driven
// is not where the program wants its own.
func (p *process) moveScratchAway(ctx context.Context, wanted []image.Mapping) error {
	scratch := image.AddressRange{Start: uint64(p.Scratch().Code), End: uint64(p.Scratch().Code) + parasite.ScratchBytes}
	free := true
	for i := range wanted {
		free = free && (wanted[i].End <= scratch.Start || wanted[i].Start >= scratch.End)
	}
	if free && len(p.mappings) > 0 {
		return nil // it was moved before, from where it was launched
	}
	have, err := kind.KernelMappings(p.PID())
	if err != nil {
		return err
	}
	addr, err := image.Hole(parasite.ScratchBytes, p.occupied(wanted, have))
	if err != nil {
		return err
	}
	return p.MoveScratch(ctx, uintptr(addr))
}

// occupied is all that stands in the process or is to stand there, in order.
func (p *process) occupied(wanted, kernels []image.Mapping) []image.AddressRange {
	scratch := uint64(p.Scratch().Code)
	all := []image.AddressRange{{Start: scratch, End: scratch + parasite.ScratchBytes}}
	for _, list := range [][]image.Mapping{wanted, kernels, p.mappings} {
		for i := range list {
			all = append(all, list[i].AddressRange)
		}
	}
	slices.SortFunc(all, func(a, b image.AddressRange) int { return cmp.Compare(a.Start, b.Start) })
	return all
}
