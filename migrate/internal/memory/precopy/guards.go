package precopy

import (
	"fmt"

	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/marks"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
)

// A removed guard page leaves an empty page table entry, which a tracker cannot tell from memory that was never
// used. So the rounds only collect the places that have had a guard, and the freeze reads those places again.

// noteSharedGuards collects the guard pages of shared mappings, which the trackers do not cover.
// It skips the scan if the process has made no call since the last one that could install a guard.
func (m *Memory) noteSharedGuards(p *process, mappings []image.Mapping) error {
	counts, counted := m.Witness.Marks(p.PID)
	if counted && p.aliases != nil && *p.aliases == counts[marks.Aliases] {
		return nil
	}
	found, err := dirty.FindGuards(p.Pagemap, guardable(mappings).Without(private(mappings)))
	if err != nil {
		return err
	}
	p.guards, p.aliases = addrset.Union(p.guards, found), new(counts[marks.Aliases])
	return nil
}

// RecordGuards stores the guard pages of the frozen tree in its image.
func (m *Memory) RecordGuards(tree tracee.Tree, img *image.Image) (err error) {
	for i, p := range m.processes(tree) {
		if img.Processes[i].Memory.Guards, err = dirty.FindGuards(p.Pagemap, p.guards); err != nil {
			return fmt.Errorf("process %d: %w", p.PID, err)
		}
	}
	return nil
}

// verifyGuards compares the guard pages of an image with a scan of all mappings.
func (p *process) verifyGuards(mem *image.Memory) error {
	found, err := dirty.FindGuards(p.Pagemap, guardable(mem.Mappings))
	if err != nil {
		return fmt.Errorf("process %d: %w", p.PID, err)
	}
	actual, recorded := addrset.Union(found), addrset.Union(mem.Guards)
	if wrong := addrset.Union(actual.Without(recorded), recorded.Without(actual)); len(wrong) > 0 {
		return fmt.Errorf("verification failed: the guard pages of process %d differ from its image at %#x-%#x", p.PID, wrong[0].Start, wrong[0].End)
	}
	return nil
}

// guardable returns the memory that can have guard pages.
func guardable(mappings []image.Mapping) addrset.Set {
	all := make([]image.AddressRange, 0, len(mappings))
	for i := range mappings {
		if mappings[i].Backing != image.BackingKernel {
			all = append(all, mappings[i].AddressRange)
		}
	}
	return addrset.Union(all)
}
