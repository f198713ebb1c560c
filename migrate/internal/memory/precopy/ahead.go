package precopy

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
)

// The final scan needs the mappings, which the dump provides. Most are those of the last round, and the page
// tables of a frozen tree do not change. So those mappings are scanned beside the dump, and only the others after it.

// A scan has the changes that a tracker found in some mappings.
type scan struct {
	mappings []image.Mapping
	changes  []dirty.Changes
}

// ScanAhead scans a frozen tree for the final Collect. Nothing else may use the Memory meanwhile.
// Call DiscardAhead if a thread has been stopped by ptrace or has run since.
func (m *Memory) ScanAhead(ctx context.Context, tree tracee.Tree) {
	mayCompare := make(map[image.Index]bool)
	for i, o := range m.objects {
		mayCompare[i] = o.access == nil
	}
	all, holes := m.processes(tree), sync.OnceValue(m.findHoles)
	_ = kind.InParallel(len(all), func(i int) error { // Collect repeats a scan that has failed
		p := all[i]
		if _, ok := p.Tracker.(*dirty.Async); ok && p.Layout != nil {
			mappings, _ := trackedMappings(p.Layout, mayCompare)
			if changes, err := p.narrowedFinal(ctx, mappings, m.keepsTables(p), holes); err == nil {
				p.ahead = scan{mappings, changes}
			}
		}
		return nil
	})
}

// DiscardAhead forgets the result of ScanAhead.
func (m *Memory) DiscardAhead() {
	for _, p := range m.known {
		p.ahead = scan{}
	}
}

// scanFinal is narrowedFinal without the mappings that ScanAhead has covered.
func (p *process) scanFinal(ctx context.Context, mappings []image.Mapping, keepsTables bool, holes func() map[image.Index]addrset.Set) ([]dirty.Changes, error) {
	ahead := p.ahead
	if p.ahead = (scan{}); ahead.mappings == nil {
		return p.narrowedFinal(ctx, mappings, keepsTables, holes)
	}
	all := make([]dirty.Changes, len(mappings))
	var rest []image.Mapping
	var places []int
	for i := range mappings {
		at, found := slices.BinarySearchFunc(ahead.mappings, mappings[i].Start, compareStart)
		if found && scansAlike(&ahead.mappings[at], &mappings[i]) {
			all[i] = ahead.changes[at]
		} else {
			rest, places = append(rest, mappings[i]), append(places, i)
		}
	}
	if len(rest) == 0 {
		return all, nil
	}
	changes, err := p.narrowedFinal(ctx, rest, keepsTables, holes)
	for i := range changes {
		all[places[i]] = changes[i]
	}
	return all, err
}

func compareStart(m image.Mapping, start uint64) int { return cmp.Compare(m.Start, start) }

// scansAlike compares all that a tracker knows of a mapping.
func scansAlike(a, b *image.Mapping) bool {
	return a.AddressRange == b.AddressRange && a.Prot == b.Prot && a.Shared == b.Shared && a.Backing == b.Backing && a.Flags == b.Flags && a.HugePage == b.HugePage
}
