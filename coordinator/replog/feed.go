package replog

import (
	"errors"
	"fmt"
	"slices"
	"sort"

	"github.com/pagurus-project/pagurus/migrate"
)

// A Change is what one entry has made of a record, an address, a setting or the servers. It is the same on every server.
type Change struct {
	Index   uint64 // of the entry
	Record  *migrate.Record
	Address *migrate.Address
	Setting *Setting
	Servers []Server // all of them
	Removed bool     // of an address, which is as it was; of a setting, which has no value
}

// ErrGone says that this server cannot tell what has changed since an entry.
var ErrGone = errors.New("the requested events are no longer available")

// The latest keptChanges are remembered, or fewer if their settings have more than keptBytes. They are in memory: a server that starts
// knows those behind its snapshot.
const (
	keptChanges = 10_000
	keptBytes   = 32 << 20
)

// A feed is the latest changes.
type feed struct {
	since   uint64 // all behind this entry are there
	changes []Change
	bytes   int           // of their settings
	grown   chan struct{} // closed when there is another one, and replaced
}

func (c Change) bytes() int {
	if c.Setting == nil {
		return 0
	}
	return len(c.Setting.Value)
}

func (f *feed) add(c Change) {
	f.changes, f.bytes = append(f.changes, c), f.bytes+c.bytes()
	if len(f.changes) >= 2*keptChanges || f.bytes > 2*keptBytes {
		for len(f.changes) > keptChanges || f.bytes > keptBytes {
			f.since, f.bytes, f.changes = f.changes[0].Index, f.bytes-f.changes[0].bytes(), f.changes[1:]
		}
		f.changes = slices.Clone(f.changes) // the old ones may still be read
	}
	f.wake()
}

// reset has it begin behind a snapshot.
func (f *feed) reset(index uint64) {
	f.since, f.changes, f.bytes = index, nil, 0
	f.wake()
}

func (f *feed) wake() {
	close(f.grown)
	f.grown = make(chan struct{})
}

func (f *fsm) changes(after uint64) ([]Change, <-chan struct{}, error) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	if after < f.feed.since || after > f.index {
		return nil, nil, fmt.Errorf("%w: %d is not between %d and %d", ErrGone, after, f.feed.since, f.index)
	}
	all := f.feed.changes
	return slices.Clip(all[sort.Search(len(all), func(i int) bool { return all[i].Index > after }):]), f.feed.grown, nil
}

// Changes returns those behind an entry, in order, and a channel that is closed when there are more; or [ErrGone]. Nobody may write
// to them.
func (l *Log) Changes(after uint64) (changes []Change, more <-chan struct{}, err error) {
	return l.fsm.changes(after)
}

// Latest returns the last entry that is applied here, and a channel that is closed at the next change.
func (l *Log) Latest() (index uint64, more <-chan struct{}) {
	l.fsm.mu.RLock()
	defer l.fsm.mu.RUnlock()
	return l.fsm.index, l.fsm.feed.grown
}
