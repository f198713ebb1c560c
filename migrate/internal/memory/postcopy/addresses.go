package postcopy

import (
	"slices"
	"sort"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
)

// An extent is a registered range of addresses.
type extent struct {
	image.AddressRange
	origin  uint64 // where Start was at the switch-over; 0: the range holds nothing from the source
	vacated bool   // its pages were moved away, and its unmap event is still to come
}

func (e extent) part(r image.AddressRange) extent {
	if e.origin != 0 {
		e.origin += r.Start - e.Start
	}
	e.AddressRange = r
	return e
}

// An addressMap follows pages through mremap and munmap.
//
// In a [batch] whose callers were not held, a move into a range can be applied before the event that frees it.
// The previous contents of the range are then displaced, and the late events apply to them.
type addressMap struct {
	live      []extent // in order
	displaced []extent // oldest first
}

func (a *addressMap) clone() addressMap {
	return addressMap{slices.Clone(a.live), slices.Clone(a.displaced)}
}

// search returns the index of the first live extent that ends after an address.
func (a *addressMap) search(addr uint64) int {
	return sort.Search(len(a.live), func(i int) bool { return a.live[i].End > addr })
}

// within returns the live extents of a range, clipped to it.
func (a *addressMap) within(r image.AddressRange) (found []extent) {
	for i := a.search(r.Start); i < len(a.live) && a.live[i].Start < r.End; i++ {
		e := a.live[i]
		found = append(found, e.part(image.AddressRange{Start: max(e.Start, r.Start), End: min(e.End, r.End)}))
	}
	return found
}

// replace puts extents, which are in order, in the place of a live range and returns what was there.
func (a *addressMap) replace(r image.AddressRange, with ...extent) []extent {
	old, first := a.within(r), a.search(r.Start)
	end := first + len(old)
	if len(old) > 0 {
		if e := a.live[first]; e.Start < r.Start {
			with = append([]extent{e.part(image.AddressRange{Start: e.Start, End: r.Start})}, with...)
		}
		if e := a.live[end-1]; e.End > r.End {
			with = append(with, e.part(image.AddressRange{Start: r.End, End: e.End}))
		}
	}
	a.live = slices.Replace(a.live, first, end, with...)
	return old
}

// take removes the oldest contents of a range and returns them. If they are moving, they leave vacated extents behind.
func (a *addressMap) take(r image.AddressRange, moving bool) (taken []extent) {
	rest := addrset.Set{r}
	var kept []extent
	for _, e := range a.displaced {
		hit := rest.Within(addrset.Set{e.AddressRange})
		if moving && e.vacated {
			hit = nil
		}
		for _, part := range (addrset.Set{e.AddressRange}).Without(hit) {
			kept = append(kept, e.part(part))
		}
		for _, part := range hit {
			if taken = append(taken, e.part(part)); moving {
				kept = append(kept, extent{AddressRange: part, vacated: true})
			}
		}
		rest = rest.Without(hit)
	}
	a.displaced = kept
	for _, part := range rest {
		if moving {
			taken = append(taken, a.replace(part, extent{AddressRange: part, vacated: true})...)
		} else {
			taken = append(taken, a.replace(part)...)
		}
	}
	return taken
}

// remap applies an mremap event.
func (a *addressMap) remap(from, to, bytes uint64) {
	if from == to || bytes == 0 {
		return
	}
	moved := a.take(image.AddressRange{Start: from, End: from + bytes}, true)
	target := image.AddressRange{Start: to, End: to + bytes}
	a.displaced = append(a.displaced, a.replace(target, extent{AddressRange: target})...)
	for _, e := range moved {
		e.Start, e.End, e.vacated = e.Start-from+to, e.End-from+to, false
		a.replace(e.AddressRange, e)
	}
}

// settle is called when no event is outstanding. Extents that are still displaced were never
// unmapped: older kernels report the old length for an mremap that both moves and shrinks.
func (a *addressMap) settle() {
	for _, e := range a.displaced {
		if !e.vacated {
			a.replace(e.AddressRange, e)
		}
	}
	a.displaced = nil
}

// originOf returns where an address was at the switch-over, or 0.
func (a *addressMap) originOf(addr uint64) uint64 {
	if i := a.search(addr); i < len(a.live) && a.live[i].Start <= addr && a.live[i].origin != 0 {
		return a.live[i].origin + addr - a.live[i].Start
	}
	return 0
}

// locate returns where an origin is now, up to the end of its extent. The range is empty if it was unmapped.
func (a *addressMap) locate(origin uint64) image.AddressRange {
	if a.originOf(origin) == origin {
		return image.AddressRange{Start: origin, End: a.live[a.search(origin)].End}
	}
	for _, e := range a.live {
		if e.origin != 0 && origin-e.origin < e.Bytes() {
			return image.AddressRange{Start: e.Start + origin - e.origin, End: e.End}
		}
	}
	return image.AddressRange{}
}
