package dirty

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// Most mappings are small, and a scan costs more than looking at their pages. So Final scans each run
// of small, adjacent private mappings once, for everything that it needs to know.

// A run is the mappings first to end-1.
type run struct{ first, end int }

func runsOf(mappings []image.Mapping) (all []run) {
	const most = 256 // one new mapping has all of its run scanned one by one
	small := func(m *image.Mapping) bool { return m.Private() && m.HugePage == 0 && m.Bytes() <= 8*tableBytes }
	for i := range mappings {
		switch last := len(all) - 1; {
		case !small(&mappings[i]):
		case last >= 0 && all[last].end == i && i-all[last].first < most && mappings[i-1].End == mappings[i].Start:
			all[last].end++
		default:
			all = append(all, run{i, i + 1})
		}
	}
	return all
}

// finalRun fills in the changes of a run, including those of private copies. It reports false if a part is not tracked.
func (a *Async) finalRun(mappings []image.Mapping, all []Changes) (bool, error) {
	const holds = pageIsPresent | pageIsSwapped
	arg := scanArg{flags: scanCheckWPAsync, categoryAnyOfMask: holds, returnMask: holds | pageIsWritten}
	for i := range mappings {
		arg.returnMask |= a.returned(&mappings[i])
	}
	whole := Range{Start: mappings[0].Start, End: mappings[len(mappings)-1].End}
	copies := clip(a.copies, whole)
	i, next := 0, whole.Start
	// advance calls f for the part up to end in each mapping.
	advance := func(end uint64, f func(m *image.Mapping, c *Changes, part Range)) {
		for next < end {
			for mappings[i].End <= next {
				i++
			}
			part := Range{Start: next, End: min(end, mappings[i].End)}
			f(&mappings[i], &all[i], part)
			next = part.End
		}
	}
	gone := func(_ *image.Mapping, c *Changes, part Range) { c.Gone = push(c.Gone, part.Start, part.End) }
	err := a.walk(whole, arg, func(r *pageRegion) {
		advance(r.start, gone)
		advance(r.end, func(m *image.Mapping, c *Changes, part Range) {
			switch {
			case r.categories&pageIsWritten != 0:
				c.sort(m, &pageRegion{start: part.Start, end: part.End, categories: r.categories})
			case copiesFile(m) && r.categories&(pageIsSwapped|pageIsFile) != 0: // see recheck
				for _, was := range clip(copies, part) {
					if r.categories&pageIsSwapped != 0 {
						c.Content = push(c.Content, was.Start, was.End)
					} else {
						gone(m, c, was)
					}
				}
			}
		})
	})
	if errors.Is(err, unix.EPERM) {
		clear(all)
		return false, nil
	}
	advance(whole.End, gone)
	return err == nil, err
}
