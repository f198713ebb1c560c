package extent

import (
	"errors"

	"golang.org/x/sys/unix"
)

// Data returns the pages of a set that are not holes in a file of the given size.
func Data(fd int, size uint64, within Set) (Set, error) {
	// SEEK_HOLE may walk the rest of the file, so a small set is probed page by page.
	probe := within.Bytes() < size/64
	var data Builder
	at := uint64(0)
	for _, r := range within {
		for at = max(at, r.Start); at < r.End; {
			start, err := unix.Seek(fd, int64(at), unix.SEEK_DATA)
			end := start + 1
			if err == nil && !probe {
				end, err = unix.Seek(fd, start, unix.SEEK_HOLE)
			}
			if errors.Is(err, unix.ENXIO) {
				return data.Set().Within(within), nil
			}
			if err != nil {
				return nil, err
			}
			data.Add(uint64(start), uint64(end))
			at = RoundUp(uint64(max(end, start+1)))
		}
	}
	return data.Set().Within(within), nil
}

// Allocated returns the pages of a set that have space, whether or not they
// were written. used is the space of the whole file (st_blocks), in bytes.
func Allocated(fd int, size, used uint64, within Set) (Set, error) {
	var fs unix.Statfs_t
	if err := unix.Fstatfs(fd, &fs); err != nil {
		return nil, err
	}
	find := mapExtents
	if fs.Type == unix.TMPFS_MAGIC {
		find = countPages
	}
	var found Builder
	for _, r := range within {
		switch err := find(fd, r, &found); {
		case err == nil:
		case !errors.Is(err, errors.ErrUnsupported) && !errors.Is(err, unix.ENOTTY):
			return nil, err
		case used >= size: // the file system does not say where, but there are no holes
			return within.Within(Of(0, size)), nil
		default:
			return nil, nil
		}
	}
	return found.Set().Within(within), nil
}

// countPages finds the pages of a tmpfs file, which has no extent map, by bisection.
func countPages(fd int, r Range, found *Builder) error {
	var st unix.Cachestat_t
	if err := unix.Cachestat(uint(fd), &unix.CachestatRange{Off: r.Start, Len: r.End - r.Start}, &st, 0); err != nil {
		return err
	}
	switch bytes := (st.Cache + st.Evicted) * PageSize; {
	case bytes == 0:
		return nil
	case bytes >= r.End-r.Start:
		found.Add(r.Start, r.End)
		return nil
	}
	middle := RoundUp(r.Start + (r.End-r.Start)/2)
	return errors.Join(countPages(fd, Range{r.Start, middle}, found), countPages(fd, Range{middle, r.End}, found))
}
