package precopy

import (
	"context"
	"fmt"
	"sync"

	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/marks"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/extent"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/mirror"
	"github.com/pagurus-project/pagurus/pageserver"
)

// A Survey lists what one round has to transfer.
type Survey struct {
	Layout *image.Layout
	Runs   []pageserver.Run
	Drops  []pageserver.Run
	Files  []mirror.OpenFile // to be surveyed by the mirror
}

// Pages counts the pages to send.
func (s *Survey) Pages() (n uint64) {
	for _, r := range s.Runs {
		n += r.Pages
	}
	return n
}

// Collect has the trackers look at the page tables: all that may have to be
// done while the tree stands still.
func (m *Memory) Collect(ctx context.Context, tree tracee.Tree, layout *image.Layout, final bool) error {
	var all []*process
	for _, p := range m.processes(tree) {
		p.found = found{}
		state := p.State(layout)
		if state == nil || state.Space == 0 {
			continue // it has come since, or is for a later round
		}
		if p.Tracker == nil { // this is the last one
			if err := p.TrackOnce(m.config.Tracker); err != nil {
				return err
			}
		}
		m.private[pageserver.SpaceID(state.Space)] = p
		all = append(all, p)
	}
	var compared map[image.Index]bool
	if final {
		compared = m.chooseCompared()
	}
	holes := sync.OnceValue(m.findHoles)
	return kind.InParallel(len(all), func(i int) error {
		p := all[i]
		state := p.State(layout)
		tracked, places := trackedMappings(state.Mappings, compared)
		var changes []dirty.Changes
		var err error
		if keeps := m.keepsTables(p); final {
			changes, err = p.scanFinal(ctx, tracked, keeps, holes)
		} else {
			changes, err = p.Tracker.Collect(ctx, tracked)
		}
		if err == nil {
			err = m.noteSharedGuards(p, state.Mappings)
		}
		switch {
		case err == nil:
			p.found = found{state: state, places: places, changes: changes}
		case final || !p.HasEnded():
			return fmt.Errorf("scanning process %d for dirty pages: %w", p.PID, err)
		}
		return nil
	})
}

// keepsTables reports whether a process has discarded nothing since this was first called for it.
func (m *Memory) keepsTables(p *process) bool {
	counts, ok := m.Witness.Marks(p.PID)
	if p.discards == nil {
		p.discards = new(counts[marks.Discards])
	}
	return ok && *p.discards == counts[marks.Discards]
}

// chooseCompared finds the objects that the final round compares in full. Scanning
// their page tables, once for each process that maps them, would add nothing.
func (m *Memory) chooseCompared() map[image.Index]bool {
	compared := make(map[image.Index]bool)
	for i, o := range m.objects {
		if o.file == nil || o.carried || o.access != nil {
			continue
		}
		now, err := o.lastChange() // fails if the tree has dropped the object
		if now.lives = o.seen.lives; err == nil && (!o.told || now != o.seen) {
			compared[i], o.told, o.unscanned = true, false, true
		}
	}
	return compared
}

// found is what a tracker has found: changes of the mappings at places of the state.
type found struct {
	state   *image.ProcessState // nil: nothing was looked at
	places  []int
	changes []dirty.Changes
	more    dirty.Changes // of private memory, in whatever mapping
}

// Survey makes of what was collected what the round has to carry, and puts into
// the layout what the destination has to know beside the mappings themselves.
func (m *Memory) Survey(ctx context.Context, tree tracee.Tree, layout *image.Layout, objects []file.Object, lives Lives, final bool) (*Survey, error) {
	s := &Survey{Layout: layout}
	m.meetObjects(tree, objects)
	if err := m.fork(ctx, m.processes(tree), final); err != nil {
		return nil, err
	}
	written := make([]stores, len(layout.Objects))
	for _, p := range m.processes(tree) {
		if p.found.state == nil {
			continue
		}
		if err := p.survey(s, p.found.state, written); err != nil && (final || !p.HasEnded()) {
			return nil, fmt.Errorf("scanning process %d for dirty pages: %w", p.PID, err)
		}
	}
	for i := range layout.Objects {
		o := m.objects[i]
		o.access = m.accessTo(o, tree, lives)
		send, drop, err := o.survey(ctx, written[i], layout.Objects[i].Bytes, lives, final)
		if err != nil {
			return nil, err
		}
		s.Runs, s.Drops = appendRuns(s.Runs, o.space, send), appendRuns(s.Drops, o.space, drop)
	}
	s.Files = m.openFiles(tree, objects, written, lives.ofProcesses())
	return s, nil
}

// accessTo returns nil unless everything is counted that can change an object behind the trackers' backs.
func (m *Memory) accessTo(o *object, tree tracee.Tree, lives Lives) *access {
	if o.watch == 0 || !lives.Marked || o.unscanned {
		return nil
	}
	events, holds := m.accesses.count(o.watch)
	if !holds {
		return nil
	}
	a := &access{events: events}
	if o.segment >= 0 {
		var ours bool
		if a.attachments, ours = attachments(o.segment, tree.PIDs()); !ours {
			return nil
		}
	}
	return a
}

// meetObjects takes in the objects that the dump has met since, and lets go of those that nobody has any more.
func (m *Memory) meetObjects(tree tracee.Tree, all []file.Object) {
	for i := len(m.objects); i < len(all); i++ {
		o := newObject(&all[i], tree[0].Tracker.SeesSharedWrites())
		if m.Witness != nil && tree[0].Tracker.SeesSharedWrites() && (m.Files == nil || !o.carried) {
			o.watch = m.accesses.add(&all[i])
		}
		m.objects = append(m.objects, o)
		m.shared[pageserver.SpaceID(o.space)] = o
	}
	for i, o := range m.objects {
		o.file, o.timed = all[i].File, all[i].Kind == image.ObjectCarried && !all[i].Written
		if o.mirrored = m.Files != nil && all[i].Kind == image.ObjectCarried; o.mirrored {
			o.file = nil
		}
	}
}

// survey adds the changes of one process's private memory to the survey, and
// those that were made through its mappings of objects to written.
//
// The mappings were read some time before the tracker looked at them, and the
// process may have replaced one in between: then the tracker knows the new one
// from now on while the layout still describes the old one. In the next round
// the destination finds that out by comparing layouts, and replaces it too. So
// the same comparison is made here, and whatever is replaced there is sent.
func (p *process) survey(s *Survey, state *image.ProcessState, written []stores) error {
	var void, guards []image.AddressRange
	content, gone := p.found.more.Content, p.found.more.Gone
	for i, place := range p.found.places {
		c, mapping := &p.found.changes[i], &state.Mappings[place]
		mapping.Fresh = addrset.Union(c.Fresh)
		if mapping.Shared {
			w := &written[mapping.Object]
			w.at = addrset.Union(w.at, offsets(mapping, addrset.Union(c.Content).Without(mapping.Fresh)))
			w.anywhere = w.anywhere || len(mapping.Fresh) > 0
			continue
		}
		content, void = append(content, c.Content...), append(void, c.Fresh...)
		gone, guards = append(gone, c.Gone...), append(guards, c.Guards...)
	}
	mem := image.Memory{Mappings: state.Mappings}
	change := image.Diff(p.Layout, state.Mappings)
	for i := range p.Layout { // what it has written there since the last round no tracker tells
		old := &p.Layout[i]
		if old.Shared && old.Backing == image.BackingObject && len((addrset.Set{old.AddressRange}).Within(change.Unmap)) > 0 {
			written[old.Object].anywhere = true
		}
	}
	told := addrset.Union(content)
	if len(p.unasked) > 0 {
		there, vanished, err := p.followUnasked(state.Mappings, addrset.Union(told, void, guards, change.Unmap))
		if err != nil {
			return err
		}
		content, gone = append(content, there...), append(gone, vanished...)
	}
	for _, piece := range change.Map {
		mapping := mem.At(piece.Start)
		for _, part := range (addrset.Set{piece.AddressRange}).Without(mapping.Fresh) {
			switch {
			case mapping.Private():
				there, err := p.populated(mapping, part)
				if err != nil {
					return err
				}
				content, void = append(content, there...), append(void, part)
				p.unasked = addrset.Union(p.unasked, there.Without(told))
			case mapping.Backing == image.BackingObject:
				written[mapping.Object].anywhere = true
			}
		}
	}
	for _, r := range addrset.Union(void, change.Unmap) {
		p.pending.Remove(pagesOf(r))
		p.deltas.Forget(pageserver.SpaceID(state.Space), pagesOf(r))
	}
	p.settle(s, state, addrset.Union(content), addrset.Union(void), addrset.Union(gone), addrset.Union(guards))
	return nil
}

// followUnasked checks the pages that were sent without the tracker's knowledge, because a tracker reports the removal
// only of pages that it has seen. A page that is missing now must be dropped, not read again: the read could
// catch another short-lived page. One that was written since the scan may still be unknown to the tracker.
func (p *process) followUnasked(mappings []image.Mapping, settled addrset.Set) (there, vanished addrset.Set, err error) {
	open := p.unasked.Within(private(mappings)).Without(settled)
	for i := range mappings {
		for _, part := range open.Within(addrset.Set{mappings[i].AddressRange}) {
			found, err := p.populated(&mappings[i], part)
			if err != nil {
				return nil, nil, err
			}
			there = append(there, found...)
		}
	}
	there = addrset.Union(there)
	p.unasked, err = p.pages(there, func(entry uint64) bool { return isWritten(entry, p.tracker) })
	return there, open.Without(there), err
}

// settle turns what was found into runs, and keeps account of what the
// destination holds. Content are the pages to send; what it has in void it
// throws away by itself.
func (p *process) settle(s *Survey, state *image.ProcessState, content, void, gone, guards addrset.Set) {
	// The set may be large and fragmented, and the process may stand still: only
	// the parts that change are looked at.
	each(void, p.sent.Remove)
	// Most of what is gone never was there: only what the destination may hold
	// is worth telling.
	drops := inSet(p.sent, addrset.Union(gone, guards)).Without(content)
	each(drops, p.sent.Remove)
	each(drops, p.pending.Remove)
	each(content, p.sent.Add)
	p.guards = addrset.Union(p.guards, guards)
	p.Layout = state.Mappings
	s.Runs, s.Drops = appendRuns(s.Runs, state.Space, content), appendRuns(s.Drops, state.Space, drops)
}

// trackedMappings are those whose pages are sent, and their places among all.
// Pages of a shared mapping of a regular file never are.
func trackedMappings(all []image.Mapping, compared map[image.Index]bool) (tracked []image.Mapping, places []int) {
	tracked, places = make([]image.Mapping, 0, len(all)), make([]int, 0, len(all))
	for i := range all {
		if m := &all[i]; m.Private() || m.Shared && m.Backing == image.BackingObject && !compared[m.Object] {
			tracked, places = append(tracked, *m), append(places, i)
		}
	}
	return tracked, places
}

// offsets are the places in the object behind a mapping.
func offsets(m *image.Mapping, addresses []image.AddressRange) addrset.Set {
	all := make([]image.AddressRange, len(addresses))
	for i, a := range addresses {
		all[i] = image.AddressRange{Start: a.Start - m.Start + m.Offset, End: a.End - m.Start + m.Offset}
	}
	return addrset.Union(all)
}

// openFiles lists the mirrored objects with the stores that the dirty trackers saw.
func (m *Memory) openFiles(tree tracee.Tree, objects []file.Object, written []stores, lives Lives) []mirror.OpenFile {
	var open []mirror.OpenFile
	for i, o := range objects {
		if !m.objects[i].mirrored || o.File == nil {
			continue
		}
		f := mirror.OpenFile{Object: o.Space, File: o.File, Path: o.Name, Writable: o.Written, Mapped: o.Mapped, Borrowed: o.Borrowed}
		switch {
		case !o.Mapped:
		case i >= len(written), written[i].anywhere, m.objects[i].seen.lives != lives, !tree[0].Tracker.SeesSharedWrites():
			f.Stores = extent.Of(0, extent.Max)
		default:
			for _, r := range written[i].at {
				f.Stores = append(f.Stores, extent.Range{Start: r.Start, End: r.End})
			}
		}
		open, m.objects[i].seen.lives = append(open, f), lives
	}
	return open
}
