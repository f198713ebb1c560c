package precopy

import (
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/pageserver"
)

// pagesOf is a range of addresses in pages.
func pagesOf(r image.AddressRange) pageserver.Range {
	return pageserver.Range{First: pageserver.PageNo(r.Start / image.PageSize), Pages: r.Bytes() / image.PageSize}
}

// addressesOf is a range of pages in addresses.
func addressesOf(r pageserver.Range) image.AddressRange {
	start := uint64(r.First) * image.PageSize
	return image.AddressRange{Start: start, End: start + r.Pages*image.PageSize}
}

// each calls f for every range of a set.
func each(a addrset.Set, f func(pageserver.Range)) {
	for _, r := range a {
		f(pagesOf(r))
	}
}

// inSet is what of a is in a set of pages.
func inSet(set pageserver.PageSet, a addrset.Set) addrset.Set {
	var out addrset.Set
	for _, r := range a {
		for part := range set.Within(pagesOf(r)) {
			out = append(out, addressesOf(part))
		}
	}
	return out
}

// appendRuns appends a set as runs of pages of a space.
func appendRuns(runs []pageserver.Run, space uint32, a addrset.Set) []pageserver.Run {
	for _, r := range a {
		runs = append(runs, pageserver.Run{
			Space: pageserver.SpaceID(space),
			Range: pagesOf(r),
		})
	}
	return runs
}
