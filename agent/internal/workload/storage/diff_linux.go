package storage

import (
	"bytes"
	"cmp"
	"context"
	"errors"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
)

// A difference is an entry that the hosts do not have alike. One of the two may be nil.
type difference struct{ ours, theirs *entry }

func (d difference) path() string { return cmp.Or(d.ours, d.theirs).Path }

func (d difference) String() string {
	switch {
	case d.theirs == nil:
		return "is missing on the destination"
	case d.ours == nil:
		return "exists only on the destination"
	}
	return "differs on the destination"
}

// In a place above these limits, files with the same size and modification time count as equal without being read.
const (
	maxReadFiles = 5000
	maxReadBytes = 64 << 20
)

func (p *Place) isLarge() bool { return p.Ours.Files > maxReadFiles || p.Ours.Bytes > maxReadBytes }

// looksEqual reports a place whose summaries prove that it has no difference.
func (p *Place) looksEqual() bool {
	return p.Ours.Print == p.Theirs.Print && p.Ours.Bytes == 0 || p.Ours.Sum == p.Theirs.Sum && p.isLarge()
}

// A cursor reads the listing of one host.
type cursor struct {
	fetch func(after string) (*answer, error)
	batch []entry
	after string
	done  bool
}

// peek returns nil at the end.
func (c *cursor) peek() (*entry, error) {
	if len(c.batch) == 0 && !c.done {
		a, err := c.fetch(c.after)
		if err != nil {
			return nil, err
		}
		if c.batch, c.done = a.Entries, a.Last; len(c.batch) == 0 && !c.done {
			return nil, errors.New("the listing is incomplete")
		} else if !c.done {
			c.after = c.batch[len(c.batch)-1].Path
		}
	}
	if len(c.batch) == 0 {
		return nil, nil
	}
	return &c.batch[0], nil
}

// nextPair takes the first path of two listings.
func nextPair(ours, theirs *cursor) (d difference, err error) {
	var errs [2]error
	d.ours, errs[0] = ours.peek()
	d.theirs, errs[1] = theirs.peek()
	if d.ours != nil && d.theirs != nil {
		if order := comparePaths(d.ours.Path, d.theirs.Path); order < 0 {
			d.theirs = nil
		} else if order > 0 {
			d.ours = nil
		}
	}
	if d.ours != nil {
		ours.batch = ours.batch[1:]
	}
	if d.theirs != nil {
		theirs.batch = theirs.batch[1:]
	}
	return d, cmp.Or(errs[0], errs[1])
}

// errEnough ends a diff.
var errEnough = errors.New("enough differences")

// diff reports the differences of a measured place, among the entries that matter. report may return errEnough.
func (p *planner) diff(ctx context.Context, place *Place, matters func(difference) bool, report func(difference) error) error {
	if place.looksEqual() {
		return nil
	}
	ours := &cursor{fetch: func(after string) (*answer, error) {
		return Server{}.answer(ctx, p.walker, &query{List: &place.Tree, After: after})
	}}
	theirs := &cursor{fetch: func(after string) (*answer, error) { return p.ask(ctx, &query{List: &place.Tree, After: after}) }}
	var unread []difference
	var unreadBytes int64
	for {
		d, err := nextPair(ours, theirs)
		end := d == difference{}
		switch {
		case err != nil, end, !matters(d):
		case d.ours == nil, d.theirs == nil, d.ours.Type != d.theirs.Type, d.ours.Size != d.theirs.Size, d.ours.Target != d.theirs.Target:
			err = report(d)
		case d.ours.Type == unix.S_IFREG && d.ours.Size > 0 && (d.ours.Modified != d.theirs.Modified || !place.isLarge()):
			unread, unreadBytes = append(unread, difference{new(*d.ours), new(*d.theirs)}), unreadBytes+d.ours.Size
		}
		if err == nil && len(unread) > 0 && (end || len(unread) >= maxReadFiles || unreadBytes >= maxReadBytes) {
			err = p.diffContent(ctx, place, unread, report)
			unread, unreadBytes = nil, 0
		}
		if errors.Is(err, errEnough) {
			return nil
		} else if err != nil || end {
			return err
		}
	}
}

func (p *planner) diffContent(ctx context.Context, place *Place, files []difference, report func(difference) error) error {
	ours, theirs, err := p.askBoth(ctx, query{List: &place.Tree, Digest: convert.Each(files, difference.path)})
	for i, d := range files {
		if err == nil && (len(ours.Digests[i]) == 0 || !bytes.Equal(ours.Digests[i], theirs.Digests[i])) {
			err = report(d)
		}
	}
	return err
}
