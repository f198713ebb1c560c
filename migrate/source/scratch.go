package source

import (
	"context"
	"fmt"
	"slices"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/parasite"
)

// mapScratch maps memory for remote calls in the stopped processes, where the
// plan says that it may be: so it does not stay there if we die.
func (m *Migration) mapScratch(ctx context.Context) error {
	ours := make(map[*process][]image.AddressRange)
	for i, p := range m.processes {
		vmas, err := procfs.Process{PID: p.pid}.Maps()
		if err != nil {
			return err
		}
		occupied := make([]image.AddressRange, len(vmas))
		for j := range vmas {
			occupied[j] = image.AddressRange{Start: vmas[j].Start, End: vmas[j].End}
		}
		at, err := image.Hole(parasite.ScratchBytes, union(occupied, ours[m.ownerOf(p)]))
		if err != nil {
			return fmt.Errorf("mapping scratch memory in process %d: %w", p.pid, err)
		}
		scratch := parasite.ScratchAt(uintptr(at))
		m.plan.Processes[i].Scratch = &scratch
		ours[m.ownerOf(p)] = append(ours[m.ownerOf(p)], scratchRanges(&scratch)...)
	}
	if err := m.save(); err != nil {
		return err
	}
	return parasite.Each(m.targets(), func(i int) error {
		p := m.processes[i]
		if err := p.stopped.First().MapScratch(ctx, *m.plan.Processes[i].Scratch); err != nil {
			return fmt.Errorf("mapping scratch memory in process %d: %w", p.pid, err)
		}
		return nil
	})
}

// mapScratchAgain maps it where the plan has it. If a process that has run has taken the place, remote calls find another.
func (m *Migration) mapScratchAgain(ctx context.Context, p *parasite.Process) {
	for _, planned := range m.plan.Processes {
		if planned.PID == p.PID() && planned.Scratch != nil && p.Scratch() == (parasite.Scratch{}) {
			_ = p.First().MapScratch(ctx, *planned.Scratch)
		}
	}
}

// ownerOf is the process in whose name the memory of one crosses.
func (m *Migration) ownerOf(p *process) *process {
	if parent := m.process(p.parent); parent != nil && p.shares.Memory() {
		return m.ownerOf(parent)
	}
	return p
}

// withoutScratch takes memory of ours out of an image.
func (m *Migration) withoutScratch(taken *image.Image) {
	for i, p := range m.processes {
		mem := &taken.Processes[slices.Index(m.processes, m.ownerOf(p))].Memory
		mem.Mappings = withoutScratch(mem.Mappings, m.plan.Processes[i].Scratch)
	}
}

// withoutScratch takes memory of ours out of a list of mappings. The kernel may
// have joined it with memory of the program's.
func withoutScratch(mappings []image.Mapping, scratch *parasite.Scratch) []image.Mapping {
	ours := union(scratchRanges(scratch))
	var all []image.Mapping
	for i := range mappings {
		for _, part := range (ranges{mappings[i].AddressRange}).without(ours) {
			m := mappings[i]
			m.AddressRange = part // where that is less, the mapping is anonymous as ours is
			all = append(all, m)
		}
	}
	return all
}

func scratchRanges(s *parasite.Scratch) []image.AddressRange {
	code, data := uint64(s.Code), uint64(s.Data)
	return []image.AddressRange{
		{Start: code, End: code + image.PageSize},
		{Start: data, End: data + parasite.ScratchBytes - image.PageSize},
	}
}
