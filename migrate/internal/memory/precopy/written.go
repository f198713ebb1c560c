package precopy

import (
	"context"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/pageserver"
)

// These let a caller search private memory incrementally. None of them affects a round.

func writable(mappings []image.Mapping) []image.Mapping {
	return slices.DeleteFunc(slices.Clone(mappings), func(m image.Mapping) bool { return !m.Private() || m.Prot&unix.PROT_WRITE == 0 })
}

// Populated returns the private, writable pages of a process that have content.
func (m *Memory) Populated(of *tracee.Process, mappings []image.Mapping) (all addrset.Set, err error) {
	p := m.processes(tracee.Tree{of})[0]
	for _, mapping := range writable(mappings) {
		pages, err := p.populated(&mapping, mapping.AddressRange)
		if err != nil {
			return nil, err
		}
		all = append(all, pages...)
	}
	return addrset.Union(all), nil
}

// Written returns at least those of them that a frozen process has written since the last round.
func (m *Memory) Written(ctx context.Context, of *tracee.Process, mappings []image.Mapping) (all addrset.Set, err error) {
	p := m.processes(tracee.Tree{of})[0]
	if p.Tracker == nil || p.Layout == nil {
		return m.Populated(of, mappings)
	}
	defer func(ahead scan) { p.ahead = ahead }(p.ahead)
	changes, err := p.scanFinal(ctx, writable(mappings), m.keepsTables(p), sync.OnceValue(m.findHoles))
	for i := range changes {
		all = append(all, changes[i].Content...)
	}
	return addrset.Union(all), err
}

// Addresses returns the pages of one address space that the round transfers.
func (s *Survey) Addresses(space uint32) (all addrset.Set) {
	for _, r := range s.Runs {
		if r.Space == pageserver.SpaceID(space) {
			all = append(all, addressesOf(r.Range))
		}
	}
	return all
}
