package precopy

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/pageserver"
)

// What processes have in common since fork(2) crosses once, and takes up memory once at the destination, too: there a child's
// shell begins as a copy of its parent's, as the child did here.
//
//	round n    the parent's pages; its children wait                                                        (Waits)
//	round n+1  what children have in common with each other, and their parent not any more, is placed in
//	           the parent's shell;                                                                          (rewind)
//	           their shells are forked from that, and what differs is sent for them;                       (compare)
//	           the parent's shell gets its own pages again, with those that it has written
//
// A page is left out only where a child has the same frame of memory as the process whose page was sent, and that has not
// written there since.

// Waits reports whether a process is for a later round: one that may have memory in common with its parent comes after that, and
// nobody comes before his parent, or who leads his session. Who was born since the tree was enclosed waits for
// nobody's memory, or in a tree that goes on starting processes there were always some that wait.
func Waits(tree tracee.Tree, p *tracee.Process) bool {
	parent, leader := tree.Find(p.Parent), tree.Find(p.Session)
	return p.Layout == nil && (parent != nil && (p.Early && p.Forked && parent.Young() || Waits(tree, parent)) ||
		leader != nil && leader != p && Waits(tree, leader))
}

// A model is the shell that children of a process begin as copies of, as it is before their layout arrives.
type model struct {
	of       *process
	children int
	parts    []part
	used     addrset.Set // what is common to it and children up to now
}

// A part of what a model holds is what a process here has in the same place, unless it has written there since.
type part struct {
	of    *process
	where addrset.Set
}

// fork has processes that are new in a layout begin as copies of their parents. It comes before anything that was found for
// this round counts as sent.
func (m *Memory) fork(ctx context.Context, processes []*process, final bool) error {
	if m.config.Checkpoint { // who keeps what he gets for a copy makes no shells
		return nil
	}
	for _, parent := range processes {
		if parent.Young() || parent.found.state == nil {
			continue
		}
		var children []*process
		for _, p := range processes {
			if p.Parent == parent.PID && p.Forked && p.Young() && p.found.state != nil {
				children = append(children, p)
			}
		}
		if len(children) == 0 {
			continue
		}
		// The younger one is, the more it has in common with its parent as that is now.
		slices.SortStableFunc(children, func(a, b *process) int { return cmp.Compare(b.Start, a.Start) })
		shell := &model{of: parent, children: len(children), parts: []part{{parent, parent.placed()}}}
		for _, p := range children {
			err := m.compare(ctx, p, shell, final)
			if err != nil && (final || !p.HasEnded() && !parent.HasEnded()) {
				return fmt.Errorf("comparing the memory of process %d with that of process %d: %w", p.PID, parent.PID, err)
			}
			p.found.state.Forked = err == nil
		}
		for _, p := range children { // when the model holds all that it will
			if p.found.state.Forked {
				p.Layout, p.sent = parent.Layout, parent.sent.Clone()
			}
		}
	}
	return nil
}

// placed is what the destination has of a process as it is here, private memory alone.
func (p *process) placed() addrset.Set {
	written := slices.Concat(p.found.more.Content, p.found.more.Gone)
	for i, place := range p.found.places {
		if c := &p.found.changes[i]; !p.found.state.Mappings[place].Shared {
			written = slices.Concat(written, c.Content, c.Fresh, c.Gone, c.Guards)
		}
	}
	return inSet(p.sent.Without(p.pending), private(p.Layout)).Without(addrset.Union(written))
}

// private is where mappings are that pages can be placed in.
func private(mappings []image.Mapping) addrset.Set {
	var all []image.AddressRange
	for i := range mappings {
		if mappings[i].Private() {
			all = append(all, mappings[i].AddressRange)
		}
	}
	return addrset.Union(all)
}

// common is what a process has in common with the model.
func (shell *model) common(p *process, held addrset.Set, tracker dirty.Kind) (addrset.Set, error) {
	var all []image.AddressRange
	for _, part := range shell.parts {
		found, err := p.common(part.of, held.Within(part.where), tracker)
		if err != nil && !part.of.HasEnded() {
			return nil, err
		}
		all = append(all, found...)
	}
	return addrset.Union(all), nil
}

// compare makes of what was found of a new process what differs from the model.
func (m *Memory) compare(ctx context.Context, p *process, shell *model, final bool) error {
	tracker := m.config.Tracker
	if final {
		tracker = "" // nobody writes any more
	}
	held, err := p.held()
	if err != nil {
		return err
	}
	same, err := shell.common(p, held, tracker)
	if err != nil {
		return err
	}
	if !final && shell.children > 1 && !shell.of.found.state.Forked {
		past, err := shell.past(p, held.Without(same))
		if err != nil {
			return err
		}
		if past.Bytes() > held.Bytes()/enough/uint64(shell.children) {
			if err := m.rewind(ctx, p, shell, past); err != nil {
				return err
			}
			if same, err = shell.common(p, held, tracker); err != nil {
				return err
			}
		}
	}
	shell.used = addrset.Union(shell.used, same)
	for i, place := range p.found.places {
		if c := &p.found.changes[i]; !p.found.state.Mappings[place].Shared {
			*c = dirty.Changes{Guards: c.Guards}
		}
	}
	p.found.more = dirty.Changes{Content: held.Without(same), Gone: private(p.found.state.Mappings).Without(held)}
	return nil
}

// enough is the part of a family's memory that it may take up more than here, since pages that are few are not worth a rewind.
const enough = 100

// past is what of a part of a child's memory others have, too, while nobody has the parent's pages there.
func (shell *model) past(p *process, where addrset.Set) (addrset.Set, error) {
	where = where.Without(shell.of.guards) // which are told once
	for i := range shell.of.found.changes {
		where = where.Without(addrset.Union(shell.of.found.changes[i].Guards))
	}
	for _, piece := range image.Diff(shell.of.Layout, p.found.state.Mappings).Map { // the model has nothing of that kind
		where = where.Without(addrset.Set{piece.AddressRange})
	}
	past, err := p.shared(where.Without(shell.used))
	if err != nil {
		return nil, err
	}
	others, err := shell.of.shared(past)
	return past.Without(others), err
}

// rewind has the model hold pages as a child has them. The parent's own come with this round.
func (m *Memory) rewind(ctx context.Context, p *process, shell *model, past addrset.Set) error {
	for i := range shell.parts {
		shell.parts[i].where = shell.parts[i].where.Without(past)
	}
	shell.parts = append(shell.parts, part{p, past})
	more := &shell.of.found.more
	now := past.Within(private(shell.of.found.state.Mappings)) // it may have unmapped the rest since the last layout
	own := inSet(shell.of.sent, now)
	more.Content, more.Gone = append(more.Content, own...), append(more.Gone, now.Without(own)...)
	each(past, shell.of.sent.Add)

	space := shell.of.found.state.Space
	m.private[pageserver.SpaceID(space)] = p
	defer func() { m.private[pageserver.SpaceID(space)] = shell.of }()
	return m.config.SendAhead(ctx, appendRuns(nil, space, past))
}

// held is the private memory of a new process that holds something.
func (p *process) held() (addrset.Set, error) {
	var there []image.AddressRange
	for i, place := range p.found.places {
		mapping, c := &p.found.state.Mappings[place], &p.found.changes[i]
		if mapping.Shared {
			continue
		}
		there = append(there, c.Content...)
		for _, part := range (addrset.Set{mapping.AddressRange}).Without(addrset.Union(c.Fresh)) {
			more, err := p.populated(mapping, part)
			if err != nil {
				return nil, err
			}
			there = append(there, more...)
		}
	}
	return addrset.Union(there), nil
}
