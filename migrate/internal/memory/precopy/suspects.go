package precopy

import (
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/pageserver"
)

// Suspect adds ranges, of any process, in which the tracker may have missed writes. They are compared in the freeze.
func (m *Memory) Suspect(ranges []image.AddressRange) { m.suspects = addrset.Union(m.suspects, ranges) }

// suspectsOf returns the suspect pages that the destination holds of a process. The
// tracker does not miss the first write to a page, so no other page can be wrong.
func (m *Memory) suspectsOf(p *process) addrset.Set {
	sent := p.sent
	if len(p.pending) > 0 {
		sent = sent.Without(p.pending)
	}
	return inSet(sent, m.suspects.Within(private(p.Layout)))
}

// SuspectBytes returns how much memory a freeze would have to compare.
func (m *Memory) SuspectBytes() (n uint64) {
	for _, p := range m.private {
		n += m.suspectsOf(p).Bytes()
	}
	return n
}

// ResendSuspects has the round send the suspect pages again, which clears them. No range
// may have been added since the trackers were asked, because only that protects the pages again.
func (m *Memory) ResendSuspects(s *Survey) {
	for _, p := range m.private {
		if p.found.state == nil {
			return
		}
	}
	m.reschedule(s, func(_ pageserver.SpaceID, p *process, _ pageserver.PageSet) pageserver.PageSet {
		each(m.suspectsOf(p), p.pending.Add)
		return make(pageserver.PageSet)
	})
	m.suspects = nil
}
