package precopy

import (
	"slices"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/postcopy"
	"github.com/pagurus-project/pagurus/pageserver"
)

// A round need not send all that its survey has found. Private pages that it leaves out
// are pending: they count as sent, but the destination lacks their current content. Each
// survey is followed by one of SendAll, HoldHot and Withhold.

// reschedule adds the survey's private pages to the pending ones, and sends those that keep does not return.
func (m *Memory) reschedule(s *Survey, keep func(id pageserver.SpaceID, p *process, written pageserver.PageSet) pageserver.PageSet) {
	written := make(map[pageserver.SpaceID]pageserver.PageSet)
	for id := range m.private {
		written[id] = make(pageserver.PageSet)
	}
	s.Runs = slices.DeleteFunc(s.Runs, func(r pageserver.Run) bool {
		p := m.private[r.Space]
		if p != nil {
			written[r.Space].Add(r.Range)
			p.pending.Add(r.Range)
		}
		return p != nil
	})
	for i := range s.Layout.Processes {
		id := pageserver.SpaceID(s.Layout.Processes[i].Space)
		p := m.private[id]
		if p == nil {
			continue
		}
		kept := keep(id, p, written[id])
		for r := range p.pending.Without(kept).All() {
			s.Runs = append(s.Runs, pageserver.Run{Space: id, Range: r})
		}
		p.pending, p.dropped = kept, p.dropped.Intersect(kept)
	}
}

// PendingBytes returns the size of the pending pages.
func (m *Memory) PendingBytes() (n uint64) {
	for _, p := range m.known {
		n += p.pending.Len() * image.PageSize
	}
	return n
}

// SendAll has the round send every pending page.
func (m *Memory) SendAll(s *Survey) {
	if m.PendingBytes() > 0 {
		m.reschedule(s, func(pageserver.SpaceID, *process, pageserver.PageSet) pageserver.PageSet {
			return make(pageserver.PageSet)
		})
	}
}

// HoldHot leaves out the pages that were written before both this survey and the previous
// one, as they would be stale again by the next. They are sent when few others are left,
// or if allowed is false. It returns the size of what it has left out.
func (m *Memory) HoldHot(s *Survey, allowed bool) (heldBytes uint64) {
	total := s.Pages() * image.PageSize
	m.reschedule(s, func(_ pageserver.SpaceID, p *process, written pageserver.PageSet) pageserver.PageSet {
		hot := written.Intersect(p.written)
		p.written = written
		return hot
	})
	const leastColdShare = 4
	if heldBytes = m.PendingBytes(); allowed && heldBytes >= tellingBytes && total-heldBytes >= total/leastColdShare {
		return heldBytes
	}
	m.SendAll(s)
	return 0
}

// Withhold leaves to post-copy all pages that can arrive after the thaw, except those that needed lists for a PID.
// While the tree runs, the round also drops the destination's stale versions, so that the freeze need not.
func (m *Memory) Withhold(s *Survey, needed map[int]addrset.Set, final bool) {
	m.reschedule(s, func(id pageserver.SpaceID, p *process, written pageserver.PageSet) pageserver.PageSet {
		kept := p.pending.Clone()
		for i := range p.Layout {
			if mapping := &p.Layout[i]; mapping.Private() && !postcopy.Eligible(mapping) {
				kept.Remove(pagesOf(mapping.AddressRange))
			}
		}
		each(needed[p.PID], kept.Remove)
		if final {
			return kept
		}
		if p.Kin { // post-copy would give each process its own copy of the pages that they share
			shared, _ := p.shared(inSet(written, private(p.Layout))) // it may have exited
			each(shared, kept.Remove)
		}
		for r := range kept.Without(p.dropped).All() {
			s.Drops = append(s.Drops, pageserver.Run{Space: id, Range: r})
		}
		p.dropped = kept.Clone()
		return kept
	})
}

// Missing returns the pending pages, after the final round.
func (m *Memory) Missing() postcopy.Missing {
	missing := make(postcopy.Missing)
	for id, p := range m.private {
		if len(p.pending) > 0 {
			missing[id] = p.pending
		}
	}
	return missing
}

// IsPrivate reports whether a space is the private memory of a process.
func (m *Memory) IsPrivate(id pageserver.SpaceID) bool { return m.private[id] != nil }
