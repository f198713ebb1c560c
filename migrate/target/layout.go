package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/format/delta"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ipc"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/pageserver"
)

// applyLayout makes the shell look as the source looked at the beginning of a
// round: what stays is not touched, its pages are there already.
func (s *Shell) applyLayout(ctx context.Context, l *image.Layout) error {
	if len(l.Processes) == 0 || len(l.Objects) < len(s.files.objects) {
		return fmt.Errorf("the layout has %d processes and %d objects, but the skeleton tree has %d objects", len(l.Processes), len(l.Objects), len(s.files.objects))
	}
	if err := beyondRights(s.rights.CheckLayout(l)); err != nil {
		return err
	}
	if err := s.builder.follow(ctx, l.Processes); err != nil {
		return err
	}
	if err := s.files.checkFiles(ctx, l.Files, false); err != nil {
		return err
	}
	if err := s.growObjects(ctx, l.Objects); err != nil {
		return err
	}
	if err := s.files.arrange(l.Objects, &l.Surroundings, false); err != nil {
		return err
	}
	for i, p := range s.builder.processes {
		state := &l.Processes[i]
		if state.Space == 0 {
			continue
		}
		if err := s.applyMappings(ctx, p, state.Mappings, l.Files); err != nil {
			return fmt.Errorf("process %d: %w", p.PID(), err)
		}
		if err := p.setThreads(ctx, state.Threads); err != nil {
			return err
		}
	}
	return nil
}

// growObjects makes new objects and gives the known ones their size.
func (s *Shell) growObjects(ctx context.Context, objects []image.Object) error {
	for i := range objects {
		o := &objects[i]
		if i < len(s.files.objects) {
			if o.Kind != s.files.known[i].Kind || o.Space != s.files.known[i].Space || o.ID != s.files.known[i].ID {
				return fmt.Errorf("object %d changed from %v to %v", i, s.files.known[i], *o)
			}
			if o.Bytes != s.files.known[i].Bytes && !s.files.mirrored(o) {
				if err := s.files.objects[i].Truncate(int64(o.Bytes)); err != nil {
					return fmt.Errorf("resizing object %d: %w", i, err)
				}
				s.memory.resizeObject(pageserver.SpaceID(o.Space), o.Bytes)
			}
			s.files.known[i] = *o
			continue
		}
		file, err := s.makeObject(ctx, o)
		if err == nil && s.managed.workload != nil && o.Kind == image.ObjectCarried { // the skeleton maps it
			file, err = ns.ReopenInMounts(s.writerOf(file), file, unix.O_RDWR)
		}
		if err != nil {
			return err
		}
		s.files.objects = append(s.files.objects, file)
		s.files.known = append(s.files.known, *o)
		if err := s.memory.addObject(o, file); err != nil {
			return err
		}
	}
	return nil
}

// makeObject makes a new object. Where others find System V shared memory, the plan says that it is ours.
func (s *Shell) makeObject(ctx context.Context, o *image.Object) (*os.File, error) {
	if o.Kind == image.ObjectCarried {
		if !s.files.mayCome(o.Name) {
			return nil, fmt.Errorf("the source sent %s, which was not requested", o.Name)
		}
		if s.files.mirrored(o) {
			return s.files.storage.mirror.OpenObject(o.Space)
		}
		return s.files.stage.Make(len(s.files.objects), o)
	}
	if o.Kind != image.ObjectSegment {
		return file.MakeObject(cmp.Or(s.plan.Init, s.plan.Member), o, s.rights, s.files.namer())
	}
	if err := ipc.SegmentFree(o); err != nil {
		return nil, fmt.Errorf("creating System V shared memory %d: %w", o.ID, err)
	}
	before := s.plan.Segments
	s.plan.Segments, s.plan.Creator = append(slices.Clone(before), o.ID), ipc.SegmentCreator(s.rights)
	if err := s.save(); err != nil {
		return nil, err
	}
	file, err := ipc.MakeSegment(ctx, s.builder.processes[0].Process, o, s.rights)
	if err != nil { // somebody else was faster, whose it is
		s.plan.Segments = before
		err = errors.Join(err, s.save())
	}
	return file, err
}

func (s *Shell) applyMappings(ctx context.Context, p *process, all []image.Mapping, files []image.File) error {
	if p.hasMappings(all) {
		return nil
	}
	defer func() { p.applied = all }()
	wanted := slices.DeleteFunc(slices.Clone(all), func(m image.Mapping) bool { return m.Backing == image.BackingKernel })
	if err := p.moveScratchAway(ctx, wanted); err != nil {
		return fmt.Errorf("moving scratch memory: %w", err)
	}
	if s.builder.otherKernel() {
		if err := p.putKernelMappingsAside(ctx, all); err != nil {
			return fmt.Errorf("moving the vDSO: %w", err)
		}
	}
	change := image.Diff(p.mappings, wanted)
	if err := p.unprotectChanged(ctx, wanted, change.Unmap); err != nil {
		return fmt.Errorf("setting memory protection: %w", err)
	}
	if err := p.retireUnfit(ctx, wanted, change.Unmap); err != nil {
		return err
	}
	if err := p.unmap(ctx, change.Unmap); err != nil {
		return fmt.Errorf("unmapping: %w", err)
	}
	if err := mm.Map(ctx, p.Process, p.grow(ctx, change.Map, wanted), files, s.files.seen, s.files.objects); err != nil {
		return err
	}
	if err := p.protect(ctx, wanted); err != nil {
		return fmt.Errorf("setting memory protection: %w", err)
	}
	if err := p.adviseHuge(ctx, wanted); err != nil {
		return fmt.Errorf("enabling huge pages: %w", err)
	}
	before := p.mappings
	p.mappings = wanted
	s.memory.setProcess(pageserver.SpaceID(p.space), p, change.Unmap)
	return s.builder.closeSeams(ctx, p, before)
}

// hasMappings reports that a layout changes nothing since the last one, which is the usual case in the freeze.
func (p *process) hasMappings(all []image.Mapping) bool {
	for i := range all {
		if len(all[i].Fresh) > 0 {
			return false
		}
	}
	return len(all) > 0 && delta.Equal(&p.applied, &all)
}

// grow has mappings take the place of pieces right behind them that are to be parts of them, as mremap(2) has done it at the
// source, and returns the other pieces. Mapped by itself, a piece never becomes one with memory that other processes have in common
// with this one, and what that holds had to be copied (closeSeams).
func (p *process) grow(ctx context.Context, pieces, wanted []image.Mapping) (others []image.Mapping) {
	before, now := image.Memory{Mappings: p.mappings}, image.Memory{Mappings: wanted}
	for _, piece := range pieces {
		old, whole := before.At(piece.Start-1), now.At(piece.Start)
		if piece.Plain() && old != nil && whole.Start < piece.Start && mm.ShellProtection(old) == mm.ShellProtection(whole) {
			const page = image.PageSize
			_, err := p.First().Syscall(ctx, unix.SYS_MREMAP, uintptr(piece.Start-page), page, uintptr(page+piece.Bytes()), 0)
			if err == nil {
				continue
			}
		}
		others = append(others, piece)
	}
	return others
}

// protect gives mappings that stay and whose protection changed the one that
// fits now, before pages are placed in them: two neighbours that were written
// to under different protections are two mappings for ever, and the program
// would find that out when it resizes what was one to it (mremap(2)).
func (p *process) protect(ctx context.Context, wanted []image.Mapping) error {
	before := image.Memory{Mappings: p.mappings}
	b := p.First().Batch(ctx)
	for i := range wanted {
		now := &wanted[i]
		for addr := now.Start; addr < now.End; {
			old := before.At(addr)
			if old == nil {
				// Fresh here; on to what was there before.
				next := slices.IndexFunc(p.mappings, func(m image.Mapping) bool { return m.Start > addr })
				if next < 0 {
					break
				}
				addr = p.mappings[next].Start
				continue
			}
			end := min(old.End, now.End)
			if protection := mm.ShellProtection(now); protection != mm.ShellProtection(old) {
				b.Call(unix.SYS_MPROTECT, uintptr(addr), uintptr(end-addr), uintptr(protection))
			}
			addr = end
			if b.Room() < 4<<10 {
				if err := b.RunAll(ctx); err != nil {
					return err
				}
				b = p.First().Batch(ctx)
			}
		}
	}
	return b.RunAll(ctx)
}

// unmap unmaps ranges, in as many batches as it takes.
func (p *process) unmap(ctx context.Context, ranges []image.AddressRange) error {
	return p.each(ctx, ranges, unix.SYS_MUNMAP)
}

// each makes a call with the address and the size of each range, and further
// arguments.
func (p *process) each(ctx context.Context, ranges []image.AddressRange, nr uintptr, args ...uintptr) error {
	for chunk := range slices.Chunk(ranges, 1024) {
		b := p.First().Batch(ctx)
		for _, r := range chunk {
			b.Call(nr, append([]uintptr{uintptr(r.Start), uintptr(r.Bytes())}, args...)...)
		}
		if err := b.RunAll(ctx); err != nil {
			return err
		}
	}
	return nil
}
