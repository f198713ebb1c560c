package postcopy

import (
	"errors"
	"fmt"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/uffd"
	"github.com/pagurus-project/pagurus/pageserver"
)

// MADV_WIPEONFORK has no event, and a child's wiped range stays registered like any other. To keep
// the parent's missing pages out of it, the pager reads the parent's flags while the fork waits
// for its event to be read. The child does not run yet, so it cannot have prompted a change.

// noteWiped reads which ranges a caller that is waiting in fork leaves empty in its child.
func (c *caller) noteWiped() error {
	mappings, err := procfs.Process{PID: c.tid}.MapsWithFlag("wf")
	if err != nil && !errors.Is(err, procfs.ErrGone) {
		return fmt.Errorf("reading the wipe-on-fork mappings of process %d: %w", c.pid, err)
	}
	var ranges addrset.Set
	for _, m := range mappings {
		ranges = append(ranges, image.AddressRange{Start: m.Start, End: m.End})
	}
	c.wiped = addrset.Union(ranges)
	return nil
}

// findWiped returns the ranges that all of a batch's forks have wiped. It leaves out
// those that a concurrent call has changed, where the child may have another mapping.
func (b batch) findWiped(parents []caller) addrset.Set {
	if len(parents) == 0 {
		return nil
	}
	wiped := parents[0].wiped
	for _, c := range parents[1:] {
		wiped = wiped.Within(c.wiped)
	}
	for _, m := range b.events {
		switch m.Event {
		case uffd.EventRemap:
			wiped = wiped.Without(addrset.Union([]image.AddressRange{affected(m), {Start: m.Args[1], End: m.Args[1] + m.Args[2]}}))
		case uffd.EventUnmap:
			wiped = wiped.Without(addrset.Set{affected(m)})
		}
	}
	return wiped
}

// noteWipedLocked records the wiped ranges in a complete batch and in the log.
func (p *Pager) noteWipedLocked(s *space, parents []caller) error {
	for _, r := range s.batch.findWiped(parents) {
		s.batch.wiped = append(s.batch.wiped, pagesAt(r.Start, r.Bytes()))
	}
	if len(s.batch.wiped) == 0 {
		return nil
	}
	return p.keeper.append(record{op: opWiped, slot: s.slot, data: encodeRanges(s.id, s.batch.wiped)})
}

// wipe makes the pages at some current addresses read as zero.
func (s *space) wipe(ranges []pageserver.Range) {
	for _, r := range ranges {
		start := addressOf(r.First)
		s.forget(s.addresses.within(image.AddressRange{Start: start, End: start + r.Pages*pageSize}))
	}
}
