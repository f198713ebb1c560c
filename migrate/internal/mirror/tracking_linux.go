package mirror

import (
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/extent"
	"github.com/pagurus-project/pagurus/migrate/internal/fsmeta"
	"github.com/pagurus-project/pagurus/migrate/internal/writetrack"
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

	keys    map[writetrack.Key]*node
	watches map[int32]*node

	volatile  map[writetrack.Key]extent.Set // mappings that no tracker follows
	submitted map[writetrack.Key]extent.Set // AIO that may be in flight
	truncated extent.Set                    // by truncate(2), in this round
	touched   map[*node]int                 // files that it may have hit, with the round
	modified  map[*node]int                 // files with a new mtime, with the round

	lostWrites bool // until the next Settle, as AIO may be among them
	blind      bool // for good

	began    time.Time
	untraced bool // see Untraced
}

func newTracking() tracking {
	return tracking{
		dirty: make(map[*node]extent.Set), reshaped: make(map[*node]bool), names: make(map[*node]map[string]bool), polled: make(map[*node]bool),
		keys: make(map[writetrack.Key]*node), watches: make(map[int32]*node),
		volatile: make(map[writetrack.Key]extent.Set), submitted: make(map[writetrack.Key]extent.Set),
		touched: make(map[*node]int), modified: make(map[*node]int), began: time.Now(),
	}
}

func (s *Sender) untrack(n *node) {
	delete(s.dirty, n)
	delete(s.reshaped, n)
	delete(s.names, n)
	delete(s.polled, n)
	delete(s.touched, n)
	delete(s.modified, n)
	if s.watches[n.watch] == n {
		delete(s.watches, n.watch)
	}
	if s.keys[n.key] == n {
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
	if n != nil {
		s.suspect(n, ranges)
		n.explained = s.round
	}
}

func (s *Sender) markName(dir *node, name string) {
	if s.names[dir] == nil {
		s.names[dir] = make(map[string]bool)
	}
	s.names[dir][name] = true
}

// Volatile has ranges of a file compared in every round, because some process
// whose stores are not tracked has them mapped.
func (s *Sender) Volatile(key writetrack.Key, ranges extent.Set) {
	if len(ranges) > 0 {
		s.volatile[key] = extent.Union(s.volatile[key], ranges)
	}
}

// CompareAll has the next round compare everything, whatever was tracked.
func (s *Sender) CompareAll() {
	for _, n := range s.nodes {
		if s.explain(n, everything); n.kind == unix.S_IFDIR {
			s.markName(n, allNames)
		}
	}
}

// Untraced says that the process can write without a system call, through io_uring. From now on,
// every round compares the whole of each file that has changed since the Sender was created.
func (s *Sender) Untraced() { s.untraced = true }

// suspectChanged does that. A write updates the change time before its data arrives, so an earlier comparison proves nothing.
func (s *Sender) suspectChanged() {
	since := s.began.Add(-2 * time.Second).UnixNano() // for requests that were in flight, and coarse timestamps
	for _, n := range s.nodes {
		if _, reported := s.dirty[n]; n.kind == unix.S_IFREG && (reported || n.ctime == 0 || n.ctime >= since) {
			s.explain(n, everything)
			s.reshaped[n] = true
		}
	}
}

// Unsettled reports whether AIO may be in flight to a mirrored file.
func (s *Sender) Unsettled() bool {
	for key := range s.submitted {
		if s.keys[key] != nil {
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
		s.Volatile(key, c.Mapped.Set())
		if ranges := c.Submitted.Set(); len(ranges) > 0 {
			s.submitted[key] = extent.Union(s.submitted[key], ranges)
		}
		switch n, written := s.keys[key], c.Written.Set(); {
		case n == nil:
		case len(written) == 0:
			s.suspect(n, nil)
		default:
			s.explain(n, written)
			s.reshaped[n] = s.reshaped[n] || c.Reshaped
		}
	}
	for key, ranges := range s.submitted {
		s.explain(s.keys[key], ranges)
	}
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
	return nil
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
	case n.kind != unix.S_IFREG || !n.synced:
	case !n.tracked:
		s.dirty[n], s.reshaped[n] = everything, true
	default:
		s.touched[n] = s.round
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
	if s.untraced {
		s.suspectChanged()
	}
	for key, ranges := range s.volatile {
		s.explain(s.keys[key], ranges)
	}
	for n, round := range s.touched {
		if len(s.truncated) > 0 {
			s.explain(n, s.truncated)
			s.reshaped[n] = true
		}
		if round < s.round {
			delete(s.touched, n)
		}
	}
	s.truncated = nil
	// A new modification time without a reported write means a writer that is not
	// traced. The report may be a round late, if the call was still running.
	for n, round := range s.modified {
		switch {
		case n.explained >= round-1:
		case !final && round == s.round:
			continue
		default:
			s.dirty[n], s.reshaped[n] = everything, true
		}
		delete(s.modified, n)
	}
}
