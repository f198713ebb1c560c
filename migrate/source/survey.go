package source

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/pageserver"
)

// A survey is what one round has to carry.
type survey struct {
	layout *image.Layout
	runs   []pageserver.Run
	drops  []pageserver.Run
	pages  uint64    // in runs
	at     time.Time // before the first page table was looked at
}

// collect has the trackers look at the page tables: all that may have to be
// done while the tree stands still.
func (m *Migration) collect(ctx context.Context, layout *image.Layout, final bool) error {
	for _, p := range m.processes {
		p.found = found{}
		state := stateOf(layout, p)
		if state == nil || state.Space == 0 {
			continue // it has come since, or is for a later round
		}
		if p.tracker == nil { // this is the last one
			if err := p.lookOnce(m.host.tracker); err != nil {
				return err
			}
		}
		m.memory.processes[pageserver.SpaceID(state.Space)] = p
		tracked, places := trackedMappings(state.Mappings)
		find := p.tracker.Collect
		if final {
			find = p.tracker.Final
		}
		changes, err := find(ctx, tracked)
		switch {
		case err == nil:
			p.found = found{state: state, places: places, changes: changes}
		case final || !p.hasEnded():
			return fmt.Errorf("scanning process %d for dirty pages: %w", p.pid, err)
		}
	}
	return nil
}

func stateOf(l *image.Layout, p *process) *image.ProcessState {
	if at := slices.IndexFunc(l.Processes, func(s image.ProcessState) bool { return s.PID == p.pid }); at >= 0 {
		return &l.Processes[at]
	}
	return nil
}

// lookOnce has a frozen process tracked that was not before: all that it has counts as written.
func (p *process) lookOnce(kind dirty.Kind) error {
	if kind == dirty.KindSoftDirty {
		return p.trackSoftDirty()
	}
	tracker, err := dirty.NewUntracked(p.pid)
	if err == nil {
		p.tracker = tracker
	}
	return err
}

// found is what a tracker has found: changes of the mappings at places of the state.
type found struct {
	state   *image.ProcessState // nil: nothing was looked at
	places  []int
	changes []dirty.Changes
	more    dirty.Changes // of private memory, in whatever mapping
}

// survey makes of what was collected what the round has to carry, and puts into
// the layout what the destination has to know beside the mappings themselves.
func (m *Migration) survey(ctx context.Context, layout *image.Layout, at time.Time, final bool) (*survey, error) {
	s := &survey{layout: layout, at: at}
	m.meetObjects()
	if err := m.fork(ctx, final); err != nil {
		return nil, err
	}
	written := make([]stores, len(layout.Objects))
	for _, p := range m.processes {
		if p.found.state == nil {
			continue
		}
		if err := p.survey(s, p.found.state, written); err != nil && (final || !p.hasEnded()) {
			return nil, fmt.Errorf("scanning process %d for dirty pages: %w", p.pid, err)
		}
	}
	for i := range layout.Objects {
		o := m.objects[i]
		send, drop, err := o.survey(ctx, written[i], layout.Objects[i].Bytes, m.lives, final)
		if err != nil {
			return nil, err
		}
		s.runs, s.drops = appendRuns(s.runs, o.space, send), appendRuns(s.drops, o.space, drop)
	}
	if err := m.surveyFiles(ctx, s, written, final); err != nil {
		return nil, err
	}
	for _, r := range s.runs {
		s.pages += r.Pages
	}
	return s, nil
}

// meetObjects takes in the objects that the dump has met since, and lets go of those that nobody has any more.
func (m *Migration) meetObjects() {
	all := m.dump.Objects()
	for i := len(m.objects); i < len(all); i++ {
		o := newObject(&all[i], m.processes[0].tracker.SeesSharedWrites())
		m.objects = append(m.objects, o)
		m.memory.objects[pageserver.SpaceID(o.space)] = o
	}
	for i, o := range m.objects {
		o.file, o.timed = all[i].File, all[i].Kind == image.ObjectCarried && !all[i].Written
		if o.mirrored = m.storage.mirror != nil && all[i].Kind == image.ObjectCarried; o.mirrored {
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
func (p *process) survey(s *survey, state *image.ProcessState, written []stores) error {
	var void, guards []image.AddressRange
	content, gone := p.found.more.Content, p.found.more.Gone
	for i, place := range p.found.places {
		c, mapping := &p.found.changes[i], &state.Mappings[place]
		mapping.Fresh = union(c.Fresh)
		if mapping.Shared {
			w := &written[mapping.Object]
			w.at = union(w.at, offsets(mapping, union(c.Content).without(mapping.Fresh)))
			w.anywhere = w.anywhere || len(mapping.Fresh) > 0
			continue
		}
		content, void = append(content, c.Content...), append(void, c.Fresh...)
		gone, guards = append(gone, c.Gone...), append(guards, c.Guards...)
	}
	mem := image.Memory{Mappings: state.Mappings}
	change := image.Diff(p.layout, state.Mappings)
	for i := range p.layout { // what it has written there since the last round no tracker tells
		old := &p.layout[i]
		if old.Shared && old.Backing == image.BackingObject && len((ranges{old.AddressRange}).within(change.Unmap)) > 0 {
			written[old.Object].anywhere = true
		}
	}
	// No tracker tells of the end of a page that it has never seen. Once more is enough: it has looked again since.
	told := union(content)
	content = append(content, p.unasked.within(private(state.Mappings)).without(union(void, guards, change.Unmap))...)
	p.unasked = nil
	for _, piece := range change.Map {
		mapping := mem.At(piece.Start)
		for _, part := range (ranges{piece.AddressRange}).without(mapping.Fresh) {
			switch {
			case mapping.Private():
				there, err := p.populated(mapping, part)
				if err != nil {
					return err
				}
				content, void = append(content, there...), append(void, part)
				p.unasked = union(p.unasked, there.without(told))
			case mapping.Backing == image.BackingObject:
				written[mapping.Object].anywhere = true
			}
		}
	}
	p.settle(s, state, union(content), union(void), union(gone), union(guards))
	return nil
}

// settle turns what was found into runs, and keeps account of what the
// destination holds. Content are the pages to send; what it has in void it
// throws away by itself.
func (p *process) settle(s *survey, state *image.ProcessState, content, void, gone, guards ranges) {
	// The set may be large and fragmented, and the process may stand still: only
	// the parts that change are looked at.
	each(void, p.sent.Remove)
	// Most of what is gone never was there: only what the destination may hold
	// is worth telling.
	drops := inSet(p.sent, union(gone, guards)).without(content)
	each(drops, p.sent.Remove)
	each(content, p.sent.Add)
	p.guards = union(p.guards.without(void).without(content).without(gone), guards)
	p.layout = state.Mappings
	s.runs, s.drops = appendRuns(s.runs, state.Space, content), appendRuns(s.drops, state.Space, drops)
}

// trackedMappings are those whose pages are sent, and their places among all.
// Pages of a shared mapping of a regular file never are.
func trackedMappings(all []image.Mapping) (tracked []image.Mapping, places []int) {
	for i := range all {
		if m := &all[i]; m.Private() || m.Shared && m.Backing == image.BackingObject {
			tracked, places = append(tracked, *m), append(places, i)
		}
	}
	return tracked, places
}

// offsets are the places in the object behind a mapping.
func offsets(m *image.Mapping, addresses []image.AddressRange) ranges {
	all := make([]image.AddressRange, len(addresses))
	for i, a := range addresses {
		all[i] = image.AddressRange{Start: a.Start - m.Start + m.Offset, End: a.End - m.Start + m.Offset}
	}
	return union(all)
}
