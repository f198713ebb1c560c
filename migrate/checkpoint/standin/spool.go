package standin

import (
	"errors"
	"fmt"
	"io"
	"os"
	"sync"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/pageserver"
)

// A spool keeps the newest content of pages.
type spool struct {
	file *os.File

	mu     sync.Mutex
	spaces map[pageserver.SpaceID]*area
	end    int64 // of what areas have of the file
}

var (
	_ pageserver.Sink   = (*spool)(nil)
	_ pageserver.Source = (*spool)(nil)
)

// An area is one space. Its pages have places in the file by pieces, which are given out when they are needed.
type area struct {
	content pageserver.PageSet
	zero    pageserver.PageSet // of these nothing is in the file
	places  map[uint64]int64
}

// piecePages is how many adjacent pages lie together in the file.
const piecePages = 512

func newSpool(dir string) (*spool, error) {
	file, err := os.CreateTemp(dir, "pagurus-checkpoint-")
	if err != nil {
		return nil, fmt.Errorf("creating the memory spool file: %w", err)
	}
	// Nobody else is to find it, and nothing is left of it when we end.
	if err := os.Remove(file.Name()); err != nil {
		return nil, errors.Join(fmt.Errorf("creating the memory spool file: %w", err), file.Close())
	}
	return &spool{file: file, spaces: make(map[pageserver.SpaceID]*area)}, nil
}

func (s *spool) close() error { return s.file.Close() }

func (s *spool) areaLocked(id pageserver.SpaceID) *area {
	a := s.spaces[id]
	if a == nil {
		a = &area{content: make(pageserver.PageSet), zero: make(pageserver.PageSet), places: make(map[uint64]int64)}
		s.spaces[id] = a
	}
	return a
}

// A stretch is a part of some pages that lies together in the file.
type stretch struct {
	at      int64
	content []byte
}

// stretches are those of a range, whose pages are in buf.
func (s *spool) stretchesLocked(a *area, r pageserver.Range, buf []byte) (all []stretch) {
	for r.Pages > 0 {
		piece, within := uint64(r.First)/piecePages, uint64(r.First)%piecePages
		place, ok := a.places[piece]
		if !ok {
			place = s.end
			a.places[piece] = place
			s.end += piecePages * image.PageSize
		}
		n := min(r.Pages, piecePages-within)
		all = append(all, stretch{place + int64(within*image.PageSize), buf[:n*image.PageSize]})
		buf = buf[n*image.PageSize:]
		r.First, r.Pages = r.First+pageserver.PageNo(n), r.Pages-n
	}
	return all
}

// Write implements [pageserver.Sink].
func (s *spool) Write(id pageserver.SpaceID, ranges []pageserver.Range, buf []byte) error {
	var all []stretch
	s.mu.Lock()
	a := s.areaLocked(id)
	for _, r := range ranges {
		a.content.Add(r)
		a.zero.Remove(r)
		all = append(all, s.stretchesLocked(a, r, buf)...)
		buf = buf[r.Pages*image.PageSize:]
	}
	s.mu.Unlock()
	for _, part := range all {
		if _, err := s.file.WriteAt(part.content, part.at); err != nil {
			return fmt.Errorf("writing the memory spool file: %w", err)
		}
	}
	return nil
}

// Zero implements [pageserver.Sink].
func (s *spool) Zero(id pageserver.SpaceID, ranges []pageserver.Range) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	a := s.areaLocked(id)
	for _, r := range ranges {
		a.content.Remove(r)
		a.zero.Add(r)
	}
	return nil
}

// Drop implements [pageserver.Sink].
func (s *spool) Drop(id pageserver.SpaceID, ranges []pageserver.Range) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	a := s.areaLocked(id)
	for _, r := range ranges {
		a.content.Remove(r)
		a.zero.Remove(r)
	}
	return nil
}

// forget drops a whole space.
func (s *spool) forget(id pageserver.SpaceID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.spaces, id)
}

// Read implements [pageserver.Source]. What was dropped, or never came, is zero.
func (s *spool) Read(id pageserver.SpaceID, ranges []pageserver.Range, buf []byte) ([]pageserver.Range, error) {
	var all []stretch
	s.mu.Lock()
	a := s.areaLocked(id)
	for _, r := range ranges {
		pages := buf[:r.Pages*image.PageSize]
		buf = buf[len(pages):]
		clear(pages)
		for there := range a.content.Within(r) {
			all = append(all, s.stretchesLocked(a, there, pages[uint64(there.First-r.First)*image.PageSize:])...)
		}
	}
	s.mu.Unlock()
	for _, part := range all {
		if _, err := s.file.ReadAt(part.content, part.at); err != nil {
			if errors.Is(err, io.EOF) { // all of it was written
				err = io.ErrUnexpectedEOF
			}
			return nil, fmt.Errorf("reading the memory spool file: %w", err)
		}
	}
	return nil, nil
}

// runs are the pages of a part of a space that a file has to have: those that are zero only where something else
// would be there without them.
func (s *spool) runs(id pageserver.SpaceID, r pageserver.Range, zeros bool) (all []pageserver.Run) {
	s.mu.Lock()
	defer s.mu.Unlock()
	a := s.areaLocked(id)
	for there := range a.content.Within(r) {
		all = append(all, pageserver.Run{Space: id, Range: there})
	}
	if zeros {
		for there := range a.zero.Within(r) {
			all = append(all, pageserver.Run{Space: id, Range: there})
		}
	}
	return all
}
