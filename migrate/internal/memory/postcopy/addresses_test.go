package postcopy

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/memory/uffd"
	"github.com/pagurus-project/pagurus/pageserver"
)

func TestEventsInAnyOrder(t *testing.T) {
	const size = 4 * pageSize
	const a, b, c = 10 * size, 20 * size, 30 * size
	type event = uffd.Message
	remap := func(from, to, bytes uint64) event {
		return event{Event: uffd.EventRemap, Args: [3]uint64{from, to, bytes}}
	}
	unmapBytes := func(at, bytes uint64) event { return event{Event: uffd.EventUnmap, Args: [3]uint64{at, at + bytes}} }
	unmap := func(at uint64) event { return unmapBytes(at, size) }
	// One thread moves a to c, and then another moves b to a.
	moved := map[uint64]uint64{a: b, c: a}
	for name, test := range map[string]struct {
		events []event
		want   map[uint64]uint64 // the origins of missing pages
	}{
		"in order":               {[]event{remap(a, c, size), unmap(a), remap(b, a, size), unmap(b)}, moved},
		"first unmap is late":    {[]event{remap(a, c, size), remap(b, a, size), unmap(a), unmap(b)}, moved},
		"first remap is late":    {[]event{remap(b, a, size), remap(a, c, size), unmap(b), unmap(a)}, moved},
		"munmap is late":         {[]event{remap(b, a, size), unmap(a), unmap(b)}, map[uint64]uint64{a: b}},
		"moved and unmapped":     {[]event{remap(a, c, size), unmap(a), unmap(c)}, map[uint64]uint64{b: b}},
		"moved on before unmap":  {[]event{remap(a, c, size), remap(b, a, size), unmap(b), remap(a, b, size), unmap(a), unmap(a)}, map[uint64]uint64{b: b, c: a}},
		"length before a shrink": {[]event{remap(a, b-size, 2*size), unmap(a)}, map[uint64]uint64{b: b, b - size: a}},

		"held: in order":           {[]event{remap(a, c, size), unmap(a), remap(b, a, size), unmap(b)}, moved},
		"held: first move is late": {[]event{remap(b, a, size), unmap(b), remap(a, c, size), unmap(a)}, moved},
		"held: munmap is late":     {[]event{remap(b, a, size), unmap(b), unmap(a)}, map[uint64]uint64{a: b}},
		"held: munmap of growth":   {[]event{remap(b, c, size), unmap(b), unmap(c)}, map[uint64]uint64{a: a, c: b}},
		"held: grown after munmap": {[]event{unmap(a), remap(a-size, c-size, 2*size), unmapBytes(a-size, 2*size)}, map[uint64]uint64{b: b}},
		"held: grown after a move": {[]event{remap(a-size, b-2*size, 2*size), unmapBytes(a-size, 2*size), remap(a, c, size), unmap(a)}, map[uint64]uint64{b: b, c: a}},
		"held: shrunk and moved":   {[]event{remap(a-size, b-size, 2*size), unmap(a), unmap(a - size)}, map[uint64]uint64{b: b}},
	} {
		missing := make(Missing)
		regions := []pageserver.Range{pagesAt(a, size), pagesAt(b, size)}
		for _, r := range regions {
			missing.of(1).Add(r)
		}
		s := newSpace(1, 0, regions, missing)
		s.batch = batch{events: test.events, unheld: !strings.HasPrefix(name, "held:")}
		s.applyBatch()
		got := make(map[uint64]uint64)
		for _, at := range []uint64{a, b - size, b, c} {
			if page, lacks := s.lacks(at + pageSize); lacks {
				got[at] = addressOf(page.First) - pageSize
				if found := s.addresses.locate(addressOf(page.First)); found.Start != at+pageSize {
					t.Errorf("%s: the page at %#x is located at %#x", name, at+pageSize, found.Start)
				}
			}
		}
		if diff := cmp.Diff(test.want, got); diff != "" || s.missing.Len() != uint64(len(test.want))*size/pageSize {
			t.Errorf("%s: %d pages are missing: %s", name, s.missing.Len(), diff)
		}
	}
}

func TestAllHeld(t *testing.T) {
	const a, b, size = 0x10000, 0x20000, 2 * pageSize
	remap := uffd.Message{Event: uffd.EventRemap, Args: [3]uint64{a, b, size}}
	unmapA := uffd.Message{Event: uffd.EventUnmap, Args: [3]uint64{a, a + size}}
	unmapB := uffd.Message{Event: uffd.EventUnmap, Args: [3]uint64{b, b + size}}
	held := []caller{{tid: 1, call: unix.SYS_MREMAP, args: [5]uint64{a, size - 1, 2 * size, unix.MREMAP_MAYMOVE, b}}}
	if !allHeld([]uffd.Message{remap, unmapA}, held) {
		t.Error("an mremap does not account for its own events")
	}
	for _, other := range []uffd.Message{remap, unmapB, {Event: uffd.EventFork}} {
		if allHeld([]uffd.Message{remap, unmapA, other}, held) {
			t.Errorf("an mremap accounts for the further event %+v", other)
		}
	}
}

func FuzzDecode(f *testing.F) {
	missing := make(Missing)
	missing.of(3).Add(pageserver.Range{First: 4000, Pages: 200})
	f.Add(missing.Encode())
	f.Add(encodeRanges(3, []pageserver.Range{{First: 1, Pages: 2}}))
	f.Fuzz(func(t *testing.T, data []byte) {
		if m, err := DecodeMissing(data); err == nil {
			if again, err := DecodeMissing(m.Encode()); err != nil || !cmp.Equal(m, again) {
				t.Errorf("the list changes when it is encoded: %v", err)
			}
		}
		runs, _, _ := decodeRanges(data)
		for _, r := range runs {
			if r.Pages == 0 || uint64(r.First)+r.Pages > maxPages {
				t.Errorf("%v is accepted", r)
			}
		}
	})
}
