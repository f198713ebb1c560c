package replog

import (
	"errors"
	"fmt"
	"slices"
	"sort"

	"github.com/pagurus-project/pagurus/migrate"
)

// A Change is what one entry has made of a record, an address or a setting. It is the same on every server.
type Change struct {
	Index   uint64 // of the entry
	Record  *migrate.Record
	Address *migrate.Address
	Setting *Setting
	Removed bool // of an address, which is as it was; of a setting, which has no value
}

// ErrGone says that this server cannot tell what has changed since an entry.
var ErrGone = errors.New("those changes are no longer known")

// keptChanges is how many are remembered at least. They are in memory: a server that starts knows those behind its snapshot.
const keptChanges = 10_000

// A feed is the latest changes.
type feed struct {
	since   uint64 // all behind this entry are there
	changes []Change
	grown   chan struct{} // closed when there is another one, and replaced
}

func (f *feed) add(c Change) {
	if f.changes = append(f.changes, c); len(f.changes) >= 2*keptChanges {
		f.since, f.changes = f.changes[keptChanges-1].Index, slices.Clone(f.changes[keptChanges:])
	}
	f.wake()
}

// reset has it begin behind a snapshot.
func (f *feed) reset(index uint64) {
	f.since, f.changes = index, nil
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
