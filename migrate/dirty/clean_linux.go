package dirty

import (
	"context"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// cleanMappings reports mappings that Final need not scan. It scans each run of small, adjacent anonymous
// mappings as one, so that the cost follows the written pages and not the number of mappings.
func (a *Async) cleanMappings(ctx context.Context, mappings []image.Mapping) []bool {
	const fewest, most = 4, 1024 // in a run; one new mapping spoils all of it
	small := func(m *image.Mapping) bool {
		return m.Backing == image.BackingAnonymous && !m.Shared && m.HugePage == 0 && m.Bytes() <= 8*tableBytes
	}
	clean := make([]bool, len(mappings))
	for first := 0; first < len(mappings) && ctx.Err() == nil; {
		end := first + 1
		for end < min(len(mappings), first+most) && small(&mappings[end-1]) && small(&mappings[end]) && mappings[end].Start == mappings[end-1].End {
			end++
		}
		if end-first >= fewest {
			a.markClean(mappings[first:end], clean[first:end])
		}
		first = end
	}
	return clean
}

// markClean marks nothing after an error, which the scan of the single mapping then meets.
func (a *Async) markClean(run []image.Mapping, clean []bool) {
	whole := run[0]
	whole.End = run[len(run)-1].End
	written, err := a.freedTables(&whole)
	if err != nil {
		return
	}
	arg := scanArg{flags: scanCheckWPAsync, categoryMask: pageIsWritten, returnMask: pageIsWritten}
	if a.walk(whole.AddressRange, arg, func(r *pageRegion) { written = append(written, Range{Start: r.start, End: r.end}) }) != nil {
		return
	}
	written = join(written)
	for i := range run {
		for len(written) > 0 && written[0].End <= run[i].Start {
			written = written[1:]
		}
		clean[i] = len(written) == 0 || written[0].Start >= run[i].End
	}
}
