package source

import (
	"context"
	"fmt"
	"slices"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/parasite"
)

// mapScratchIn maps memory for remote calls in the stopped processes with some indexes, where the
// plan says that it may be: so it does not stay there if we die.
func (t *processTree) mapScratchIn(ctx context.Context, some []int) error {
	if len(some) == 0 {
		return nil
	}
	ours := make(map[*tracee.Process][]image.AddressRange)
	var targets []*parasite.Process
	for _, i := range some {
		p := t.processes[i]
		at, err := scratchPlace(p, ours[t.processes.OwnerOf(p)])
		if err != nil {
			return fmt.Errorf("mapping scratch memory in process %d: %w", p.PID, err)
		}
		scratch := parasite.ScratchAt(uintptr(at))
		t.plan.Processes[i].Scratch, targets = &scratch, append(targets, p.Stopped)
		ours[t.processes.OwnerOf(p)] = append(ours[t.processes.OwnerOf(p)], tracee.ScratchRanges(&scratch)...)
	}
	if err := t.save(); err != nil {
		return err
	}
	return parasite.Each(targets, func(i int) error {
		if err := targets[i].First().MapScratch(ctx, *t.plan.Processes[some[i]].Scratch); err != nil {
			return fmt.Errorf("mapping scratch memory in process %d: %w", targets[i].PID(), err)
		}
		return nil
	})
}

// scratchPlace finds a free range that is none of ours. The last round's layout usually saves reading all mappings.
func scratchPlace(p *tracee.Process, ours []image.AddressRange) (uint64, error) {
	occupied := make([]image.AddressRange, len(p.Layout))
	for i := range p.Layout {
		occupied[i] = p.Layout[i].AddressRange
	}
	at, err := image.Hole(parasite.ScratchBytes, addrset.Union(occupied, ours))
	if err == nil && p.Stopped.Unmapped(at-image.HoleGap, at+parasite.ScratchBytes+image.HoleGap) {
		return at, nil
	}
	vmas, err := procfs.Process{PID: p.PID}.Maps()
	if err != nil {
		return 0, err
	}
	occupied = make([]image.AddressRange, len(vmas))
	for i := range vmas {
		occupied[i] = image.AddressRange{Start: vmas[i].Start, End: vmas[i].End}
	}
	return image.Hole(parasite.ScratchBytes, addrset.Union(occupied, ours))
}

// mapScratchAgain maps it where the plan has it. If a process that has run has taken the place, remote calls find another.
func (t *processTree) mapScratchAgain(ctx context.Context, p *parasite.Process) {
	for _, planned := range t.plan.Processes {
		if planned.PID == p.PID() && planned.Scratch != nil && p.Scratch() == (parasite.Scratch{}) {
			_ = p.First().MapScratch(ctx, *planned.Scratch)
		}
	}
}

// withoutScratch takes the memory that mapScratchIn has mapped out of an image.
func (t *processTree) withoutScratch(taken *image.Image, some []int) {
	for _, i := range some {
		p := t.processes[i]
		mem := &taken.Processes[slices.Index(t.processes, t.processes.OwnerOf(p))].Memory
		mem.Mappings = withoutScratch(mem.Mappings, t.plan.Processes[i].Scratch)
	}
}

// withoutScratch takes memory of ours out of a list of mappings. The kernel may
// have joined it with memory of the program's.
func withoutScratch(mappings []image.Mapping, scratch *parasite.Scratch) []image.Mapping {
	ours := addrset.Union(tracee.ScratchRanges(scratch))
	all := make([]image.Mapping, 0, len(mappings))
	for i := range mappings {
		if mappings[i].End <= ours[0].Start || mappings[i].Start >= ours[len(ours)-1].End {
			all = append(all, mappings[i])
			continue
		}
		for _, part := range (addrset.Set{mappings[i].AddressRange}).Without(ours) {
			m := mappings[i]
			m.AddressRange = part // where that is less, the mapping is anonymous as ours is
			all = append(all, m)
		}
	}
	return all
}
