package postcopy

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/pageserver"
)

func TestEventsInAnyOrder(t *testing.T) {
	const size = 4 * pageSize
	const a, b, c = 10 * size, 20 * size, 30 * size
	type event func(*space)
	remap := func(from, to, bytes uint64) event { return func(s *space) { s.addresses.remap(from, to, bytes) } }
	unmap := func(at uint64) event {
		return func(s *space) { s.forget(s.addresses.take(image.AddressRange{Start: at, End: at + size}, false)) }
	}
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
	} {
		missing := make(Missing)
		regions := []pageserver.Range{pagesAt(a, size), pagesAt(b, size)}
		for _, r := range regions {
			missing.of(1).Add(r)
		}
		s := newSpace(1, 0, regions, missing)
		for _, e := range test.events {
			e(s)
		}
		s.addresses.settle()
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
