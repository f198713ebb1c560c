package mirror

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/storage/extent"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/writetrack"
)

var everything = extent.Of(0, extent.Max)

// allNames stands for every entry of a directory.
const allNames = "/"

// tracking is what a Sender knows about possible changes.
type tracking struct {
	dirty    map[*node]extent.Set      // ranges to compare; the metadata always is
	reshaped map[*node]bool            // space may have been allocated or freed in them
	names    map[*node]map[string]bool // entries to compare
	polled   map[*node]bool            // directories that are listed in every round

	aliased map[*node]bool // files that have had a hard link outside the carried directories

	keys    map[writetrack.Key][]*node // an event applies to all files that share its key
	watches map[int32]*node

	mappings

	submitted map[writetrack.Key]extent.Set // AIO that may be in flight
	truncated extent.Set                    // by truncate(2), in this round
	touched   map[*node]bool                // files that may have changed since tracking began
	modified  map[*node]int                 // files with a new mtime, with the round

	lostWrites bool // until the next Settle, as AIO may be among them
	blind      bool // for good

	began      time.Time
	untraced   bool // the tree may write without a system call, so each round compares every file that has changed since the start
	unnotified bool // in this round: see writetrack.Changes
}

func newTracking() tracking {
	return tracking{
		dirty: make(map[*node]extent.Set), reshaped: make(map[*node]bool), names: make(map[*node]map[string]bool), polled: make(map[*node]bool),
		aliased: make(map[*node]bool), keys: make(map[writetrack.Key][]*node), watches: make(map[int32]*node),
		mappings: newMappings(), submitted: make(map[writetrack.Key]extent.Set),
		touched: make(map[*node]bool), modified: make(map[*node]int), began: time.Now(),
	}
}

func (s *Sender) untrack(n *node) {
	delete(s.dirty, n)
	delete(s.reshaped, n)
	delete(s.names, n)
	delete(s.polled, n)
	delete(s.aliased, n)
	delete(s.touched, n)
	delete(s.modified, n)
	if s.watches[n.watch] == n {
		delete(s.watches, n.watch)
	}
	if n.key == (writetrack.Key{}) {
		return
	}
	if s.keys[n.key] = slices.DeleteFunc(s.keys[n.key], func(other *node) bool { return other == n }); len(s.keys[n.key]) == 0 {
		delete(s.keys, n.key)
		s.config.Writes.Forget(n.key)
	}
}

// suspect has the metadata of a node, and some ranges, compared.
func (s *Sender) suspect(n *node, ranges extent.Set) {
	if before := s.dirty[n]; len(before) > 0 {
		ranges = extent.Union(before, ranges)
	}
	s.dirty[n] = ranges
}

// explain is suspect for ranges that account for a new modification time.
func (s *Sender) explain(n *node, ranges extent.Set) {
	s.suspect(n, ranges)
	n.explained = s.round
}

// suspectWhole has the content and the allocation of a file compared.
func (s *Sender) suspectWhole(n *node) { s.dirty[n], s.reshaped[n] = everything, true }

func (s *Sender) markName(dir *node, name string) {
	if s.names[dir] == nil {
		s.names[dir] = make(map[string]bool)
	}
	s.names[dir][name] = true
}

// CompareAll has the next round compare everything, whatever was tracked.
func (s *Sender) CompareAll() {
	for _, n := range s.nodes {
		if s.suspect(n, everything); n.kind == unix.S_IFDIR {
			s.markName(n, allNames)
		}
	}
}

// Unsettled reports whether AIO may be in flight to a mirrored file.
func (s *Sender) Unsettled() bool {
	for key := range s.submitted {
		if len(s.keys[key]) > 0 {
			return true
		}
	}
	return s.lostWrites
}

// Settle is called while the process is stopped and its AIO has completed.
// Until then, the ranges of AIO requests are compared in every round.
func (s *Sender) Settle() error {
	err := s.takeWrites()
	clear(s.submitted)
	s.lostWrites = false
	return err
}

func (s *Sender) takeWrites() error {
	if s.config.Writes == nil {
		return nil
	}
	changes, err := s.config.Writes.Take()
	if err != nil {
		return err
	}
	for key, c := range changes.Files {
		if ranges := c.Submitted.Set(); len(ranges) > 0 {
			s.submitted[key] = extent.Union(s.submitted[key], ranges)
		}
		for _, n := range s.keys[key] {
			if written := c.Written.Set(); len(written) == 0 {
				s.suspect(n, nil)
			} else {
				s.explain(n, written)
				s.reshaped[n] = s.reshaped[n] || c.Reshaped
			}
		}
	}
	for key, ranges := range s.submitted {
		for _, n := range s.keys[key] {
			s.explain(n, ranges)
		}
	}
	if len(changes.Devices) > 0 {
		for _, n := range s.nodes {
			if changes.Devices[n.key.Device] {
				s.suspect(n, everything)
				s.unnotified = true
			}
		}
	}
	s.noteMappingCalls(&changes)
	s.untraced, s.unnotified = s.untraced || changes.Untraced, s.unnotified || changes.Unnotified
	s.truncated = extent.Union(s.truncated, changes.Truncated)
	s.lostWrites, s.blind = s.lostWrites || changes.LostWrites, s.blind || changes.LostMappings
	if s.lostWrites || s.blind {
		s.CompareAll()
	}
	return nil
}

// takeEvents takes the writes before the names. inotify reports a call before it
// returns, so a name is then never reported later than the write.
func (s *Sender) takeEvents(final bool) error {
	take := s.takeWrites
	if final {
		take = s.Settle
	}
	if err := take(); err != nil {
		return err
	}
	events, overflow := s.config.Names.Take()
	for e := range events {
		if dir := s.watches[e.Watch]; dir != nil {
			if s.suspect(dir, nil); e.Name != "" {
				s.markName(dir, e.Name)
			}
		}
	}
	for dir := range s.polled {
		s.markName(dir, allNames)
	}
	if overflow {
		s.CompareAll()
	}
	s.pollChangeTimes()
	return nil
}

// pollChangeTimes marks the entries that have changed in ways that inotify does not report.
// A directory's watch sees nothing of the calls that use a hard link in another directory.
func (s *Sender) pollChangeTimes() {
	entries := make(map[*node][]string)
	poll := func(n *node) {
		if len(n.links) == 0 {
			return
		}
		if l := n.links[0]; l.dir == nil {
			s.suspect(n, nil)
		} else if !s.names[l.dir][allNames] {
			entries[l.dir] = append(entries[l.dir], l.name)
		}
	}
	if s.untraced || s.unnotified {
		for _, n := range s.nodes {
			poll(n)
		}
	} else {
		for n := range s.aliased {
			poll(n)
		}
	}
	s.unnotified = false
	for dir, names := range entries {
		err := dir.use(func(fd int, _ *fsmeta.Info) error {
			for _, name := range names {
				if info, err := fsmeta.Stat(fd, name); err != nil || info.CTime != dir.children[name].ctime {
					s.markName(dir, name)
				}
			}
			return nil
		})
		if err != nil { // syncNames finds the directory again, or reports the error
			s.markName(dir, allNames)
		}
	}
}

// timeResolution is longer than two changes can lie apart and have the same timestamp.
const timeResolution = 50 * time.Millisecond

// noteStatus looks for signs of a change. Timestamps only ever add suspicion.
// reported says that an event has named the file, or that events are unavailable.
func (s *Sender) noteStatus(n *node, info *fsmeta.Info, reported bool) {
	if !reported && info.CTime == n.ctime {
		return
	}
	s.suspect(n, nil)
	switch {
	case n.kind != unix.S_IFREG:
	case !n.synced:
		const margin = 2 * time.Second // for requests that were in flight, and coarse timestamps
		if info.CTime >= s.began.Add(-margin).UnixNano() {
			s.touched[n] = true
		}
	default:
		s.touched[n] = true
		if _, known := s.modified[n]; !known && info.MTime != n.mtime {
			s.modified[n] = s.round
		}
	}
	n.mtime, n.ctime = info.MTime, info.CTime
	if time.Since(time.Unix(0, n.ctime)) < timeResolution {
		n.ctime = 0
	}
}

// suspectUntracked adds the changes that have no event with a file and a range.
func (s *Sender) suspectUntracked(final bool) {
	s.suspectMapped()
	for n := range s.touched {
		switch {
		case s.untraced || !n.tracked: // a write updates the change time before its data arrives, so an earlier comparison proves nothing
			s.suspectWhole(n)
		case len(s.truncated) > 0:
			s.explain(n, s.truncated)
			s.reshaped[n] = true
		}
	}
	if s.config.Writes == nil {
		// A store need not update the change time, and the end of a mapping raises no
		// event if it was made through an overlay or another hard link.
		for _, n := range s.nodes {
			if n.kind == unix.S_IFREG && (n.generation == 0 || s.aliased[n]) {
				s.suspect(n, everything)
			}
		}
	}
	s.truncated = nil
	// A new modification time without a reported write means a writer outside the tree
	// that is not traced. The report may be a round late, if the call was still running.
	for n, round := range s.modified {
		switch {
		case n.explained >= round-1, s.dirty[n].Bytes() == extent.Max:
		case !final && round == s.round:
			continue
		default:
			s.suspectWhole(n)
		}
		delete(s.modified, n)
	}
}
