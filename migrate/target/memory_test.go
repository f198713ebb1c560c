package target

import (
	"runtime"
	"slices"
	"testing"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/pageserver"
)

// somePlaced is memory of one space that has a mapping for each of the pages, all of which were placed.
func somePlaced(pages pageserver.Range) *memory {
	s := &space{placed: make(pageserver.PageSet), vanish: make(pageserver.PageSet)}
	for n := range pageserver.PageNo(pages.Pages) {
		page := addressRange(pageserver.Range{First: pages.First + n, Pages: 1})
		s.room = append(s.room, image.Mapping{AddressRange: page, Backing: image.BackingAnonymous})
	}
	s.placed.Add(pages)
	return &memory{spaces: map[pageserver.SpaceID]*space{1: s}}
}

// A source that names the same pages again and again, which takes it 8 bytes, gets no more of the agent's memory by that.
func TestPagesNamedAgain(t *testing.T) {
	pages := pageserver.Range{First: 16, Pages: 4096}
	for name, c := range map[string]struct {
		tell  func(*memory, pageserver.SpaceID, []pageserver.Range) error
		frame []pageserver.Range
		times int
	}{
		"zero": {(*memory).Zero, slices.Repeat([]pageserver.Range{pages}, 256), 2},
		"drop": {(*memory).Drop, slices.Repeat([]pageserver.Range{{First: pages.First, Pages: 1}}, 256), 8192},
	} {
		t.Run(name, func(t *testing.T) {
			m := somePlaced(pages)
			before := heapBytes()
			for range c.times {
				if err := c.tell(m, 1, c.frame); err != nil {
					t.Fatal(err)
				}
			}
			if grown := heapBytes() - before; grown > 8<<20 {
				t.Errorf("the agent has grown by %d MiB", grown>>20)
			}
			runtime.KeepAlive(m)
		})
	}
}

func heapBytes() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

// The address behind the last page is 0.
func TestLastPage(t *testing.T) {
	m := somePlaced(pageserver.Range{First: 16, Pages: 1})
	m.spaces[2] = &space{bytes: image.PageSize}
	for id := range m.spaces {
		if _, err := m.find(id, []pageserver.Range{{First: 1<<52 - 1, Pages: 1}}); err == nil {
			t.Errorf("space %d has room for it", id)
		}
	}
}
