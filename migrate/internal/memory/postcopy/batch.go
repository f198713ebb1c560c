package postcopy

import (
	"cmp"
	"slices"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/uffd"
	"github.com/pagurus-project/pagurus/pageserver"
)

// A batch is the events that were read since an address space last had none outstanding.
//
// A thread queues its event after it has released the address space's lock, so the order of
// events need not be that of the calls. The pager therefore holds each caller until the batch
// is complete. No call in a batch has then seen the result of another one, so all of them
// refer to the memory as it was before the batch. Only a fork can copy the result of another call.
type batch struct {
	events   []uffd.Message
	children []*space // one for each fork event; empty until the batch is applied
	held     []caller
	unheld   bool // some caller was not held, and may have made several calls
	// inherited has a byte for each child and event: 1 if the event is a move that preceded the fork.
	inherited []byte
	wiped     []pageserver.Range // empty in the children, by current address
}

// collect notes the faults and events among messages of the userfaultfd.
func (s *space) collect(messages []byte) {
	for data := range slices.Chunk(messages, uffd.MessageBytes) {
		m := uffd.Parse(data)
		if m.Event == uffd.EventFault {
			if s.file != nil {
				s.waiting = append(s.waiting, m.Args[1]&^(pageSize-1))
			}
			continue
		}
		if m.Event == uffd.EventFork {
			s.batch.children = append(s.batch.children, &space{id: s.id, slot: int(uint32(m.Args[0]))})
		}
		s.batch.events = append(s.batch.events, m)
	}
}

// applyBatch applies a complete batch and returns the new children.
func (s *space) applyBatch() []*space {
	b := s.batch
	s.batch = batch{}
	if b.unheld {
		s.applyInOrder(b)
	} else {
		s.applyConcurrent(b)
	}
	for _, child := range b.children {
		child.wipe(b.wiped)
	}
	return b.children
}

func (s *space) inherit(parent *space) {
	s.addresses, s.missing = parent.addresses.clone(), parent.missing.Clone()
	s.addresses.settle()
}

// affected returns the range that an event takes pages from.
func affected(m uffd.Message) image.AddressRange {
	if m.Event == uffd.EventRemap {
		return image.AddressRange{Start: m.Args[0], End: m.Args[0] + m.Args[2]}
	}
	return image.AddressRange{Start: m.Args[0], End: m.Args[1]}
}

// findInherited asks the kernel which of the batch's moves are visible in each child.
func (b batch) findInherited() []byte {
	inherited := make([]byte, len(b.children)*len(b.events))
	for n, child := range b.children {
		for i, m := range b.events {
			if m.Event != uffd.EventRemap {
				continue
			}
			atOld, oldKnown := child.file.Registered(m.Args[0])
			if atNew, newKnown := child.file.Registered(m.Args[1]); oldKnown && newKnown && !atOld && atNew {
				inherited[n*len(b.events)+i] = 1
			}
		}
	}
	return inherited
}

func (s *space) applyConcurrent(b batch) {
	for n, child := range b.children {
		child.inherit(s)
		var earlier batch
		for i, m := range b.events {
			if at := n*len(b.events) + i; at < len(b.inherited) && b.inherited[at] != 0 {
				m.Args[2] = b.movedBy(i).Bytes()
				earlier.events = append(earlier.events, m)
			}
		}
		child.applyConcurrent(earlier)
	}
	var remaps []int
	for i, m := range b.events {
		if m.Event == uffd.EventRemap && m.Args[0] != m.Args[1] && m.Args[2] > 0 {
			remaps = append(remaps, i)
		}
	}
	// Growth in place has no event. If two moves overlap, the lower mapping has grown into the range that the higher one left.
	slices.SortStableFunc(remaps, func(i, j int) int { return cmp.Compare(b.events[j].Args[0], b.events[i].Args[0]) })
	var moved []extent
	for _, i := range remaps {
		from, to := b.events[i].Args[0], b.events[i].Args[1]
		for _, e := range s.addresses.replace(b.movedBy(i)) {
			e.Start, e.End = e.Start-from+to, e.End-from+to
			moved = append(moved, e)
		}
	}
	for _, m := range b.events {
		switch m.Event {
		case uffd.EventRemove:
			s.forget(s.addresses.within(affected(m)))
		case uffd.EventUnmap:
			s.forget(s.addresses.replace(affected(m)))
		}
	}
	for _, e := range moved {
		s.forget(s.addresses.replace(e.AddressRange, e))
	}
}

// movedBy returns the range whose earlier contents the i-th event, an mremap, has moved.
func (b batch) movedBy(i int) image.AddressRange {
	unmaps := func(start, end uint64) bool {
		return slices.ContainsFunc(b.events[i:], func(m uffd.Message) bool {
			return m.Event == uffd.EventUnmap && m.Args[0] == start && m.Args[1] == end
		})
	}
	whole := affected(b.events[i])
	moved := whole
	for j, m := range b.events {
		if cut := m.Args[0]; m.Event == uffd.EventUnmap && whole.Start < cut && cut < moved.End {
			// Either the mapping has grown into an unmapped range, or the call
			// has also shrunk it, for which older kernels report the old length.
			if j < i || unmaps(whole.Start, cut) && !unmaps(whole.Start, whole.End) {
				moved.End = cut
			}
		}
	}
	return moved
}

// applyInOrder trusts the order of events, except where a move into an occupied range disproves it.
func (s *space) applyInOrder(b batch) {
	for _, m := range b.events {
		switch m.Event {
		case uffd.EventFork:
			b.children[0].inherit(s)
			b.children = b.children[1:]
		case uffd.EventRemap:
			s.addresses.remap(m.Args[0], m.Args[1], m.Args[2])
		case uffd.EventRemove:
			s.forget(s.addresses.within(affected(m)))
		case uffd.EventUnmap:
			s.forget(s.addresses.take(affected(m), false))
		}
	}
	s.addresses.settle()
}
