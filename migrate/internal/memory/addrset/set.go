package addrset

import (
	"cmp"
	"slices"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// Set is a set of addresses, or of offsets in an object: in order, without
// overlap, and no two of them touch.
type Set []image.AddressRange

// Union is the set of everything that is in one of the lists, which may be in
// any order.
func Union(lists ...[]image.AddressRange) Set {
	all := slices.Concat(lists...)
	slices.SortFunc(all, func(a, b image.AddressRange) int { return cmp.Compare(a.Start, b.Start) })
	out := all[:0]
	for _, r := range all {
		switch n := len(out); {
		case r.Start >= r.End:
		case n > 0 && r.Start <= out[n-1].End:
			out[n-1].End = max(out[n-1].End, r.End)
		default:
			out = append(out, r)
		}
	}
	return Set(out)
}

// Without is what is in a and not in b.
func (a Set) Without(b Set) Set {
	var out Set
	for _, r := range a {
		for len(b) > 0 && b[0].End <= r.Start {
			b = b[1:]
		}
		for _, cut := range b {
			if cut.Start >= r.End {
				break
			}
			if cut.Start > r.Start {
				out = append(out, image.AddressRange{Start: r.Start, End: cut.Start})
			}
			r.Start = min(cut.End, r.End)
		}
		if r.Start < r.End {
			out = append(out, r)
		}
	}
	return out
}

// Within is what is in both a and b.
func (a Set) Within(b Set) Set {
	var out Set
	for _, r := range a {
		for len(b) > 0 && b[0].End <= r.Start {
			b = b[1:]
		}
		for _, s := range b {
			if s.Start >= r.End {
				break
			}
			out = append(out, image.AddressRange{Start: max(r.Start, s.Start), End: min(r.End, s.End)})
		}
	}
	return out
}

// Bytes is the size of the set.
func (a Set) Bytes() uint64 {
	var n uint64
	for _, r := range a {
		n += r.Bytes()
	}
	return n
}

// AppendPage appends a page that comes after those that are there.
func (a Set) AppendPage(at uint64) Set {
	if n := len(a); n > 0 && a[n-1].End == at {
		a[n-1].End += image.PageSize
		return a
	}
	return append(a, image.AddressRange{Start: at, End: at + image.PageSize})
}
