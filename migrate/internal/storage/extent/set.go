package extent

import (
	"cmp"
	"slices"
)

const (
	// PageSize is the alignment of all ranges.
	PageSize = 4096
	// Max is beyond the end of every file.
	Max = 1 << 62
)

// A Range is the bytes from Start up to, but not including, End.
type Range struct{ Start, End uint64 }

// A Set is a sorted list of ranges that neither overlap nor touch.
type Set []Range

// RoundUp rounds an offset up to a page boundary.
func RoundUp(n uint64) uint64 { return (min(n, Max) + PageSize - 1) &^ (PageSize - 1) }

// Of returns the pages that contain a byte range.
func Of(start, end uint64) Set {
	if start >= min(end, Max) {
		return nil
	}
	return Set{{start &^ (PageSize - 1), RoundUp(end)}}
}

// Union merges lists of ranges in any order.
func Union(lists ...Set) Set {
	all := slices.Concat(lists...)
	slices.SortFunc(all, func(a, b Range) int { return cmp.Compare(a.Start, b.Start) })
	out := all[:0]
	for _, r := range all {
		if n := len(out); n > 0 && r.Start <= out[n-1].End {
			out[n-1].End = max(out[n-1].End, r.End)
		} else {
			out = append(out, r)
		}
	}
	return out
}

// Without returns the difference of two sets.
func (s Set) Without(other Set) (out Set) {
	for _, r := range s {
		for len(other) > 0 && other[0].End <= r.Start {
			other = other[1:]
		}
		for _, cut := range other {
			if cut.Start >= r.End {
				break
			}
			if cut.Start > r.Start {
				out = append(out, Range{r.Start, cut.Start})
			}
			r.Start = cut.End
		}
		if r.Start < r.End {
			out = append(out, r)
		}
	}
	return out
}

// Within returns the intersection of two sets.
func (s Set) Within(other Set) Set { return s.Without(s.Without(other)) }

// Bytes returns the size of the set.
func (s Set) Bytes() (n uint64) {
	for _, r := range s {
		n += r.End - r.Start
	}
	return n
}

// A Builder collects ranges in any order. The zero value is empty.
type Builder struct {
	ranges Set
	merged int // length after the last merge
}

// Add adds the pages that contain a byte range.
func (b *Builder) Add(start, end uint64) {
	for _, r := range Of(start, end) {
		if n := len(b.ranges) - 1; n >= 0 && b.ranges[n].Start <= r.Start && r.Start <= b.ranges[n].End {
			b.ranges[n].End = max(b.ranges[n].End, r.End)
		} else if b.ranges = append(b.ranges, r); n > 2*b.merged+1024 {
			b.ranges = Union(b.ranges)
			b.merged = len(b.ranges)
		}
	}
}

// Set returns everything that was added.
func (b *Builder) Set() Set { return Union(b.ranges) }
