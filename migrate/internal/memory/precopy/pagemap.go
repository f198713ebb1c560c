package precopy

import (
	"encoding/binary"
	"fmt"

	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
)

// Bits of an entry of /proc/PID/pagemap (Documentation/admin-guide/mm/pagemap.rst).
const (
	entryFrame     = 1<<55 - 1 // of a present page: where it is in physical memory
	entrySoftDirty = 1 << 55
	entryExclusive = 1 << 56 // mapped once
	entryProtected = 1 << 57 // by userfaultfd
	entryGuard     = 1 << 58
	entryFile      = 1 << 61
	entrySwapped   = 1 << 62
	entryPresent   = 1 << 63

	entryBytes = 8
)

// isWritten reports a page that was written since the last scan of a tracker.
func isWritten(entry uint64, tracker dirty.Kind) bool {
	return tracker == dirty.KindAsync && entry&entryProtected == 0 || tracker == dirty.KindSoftDirty && entry&entrySoftDirty != 0
}

// entries are those of adjacent pages.
type entries []byte

func (e entries) at(i int) uint64 { return binary.LittleEndian.Uint64(e[i*entryBytes:]) }

// readEntries reads the entries of the first pages of a range, as many as fit.
func (p *process) readEntries(r image.AddressRange, buf []byte) (entries, error) {
	want := min(uint64(len(buf)), r.Bytes()/image.PageSize*entryBytes)
	n, err := p.Pagemap.ReadAt(buf[:want], int64(r.Start/image.PageSize*entryBytes))
	if n < entryBytes {
		return nil, fmt.Errorf("reading the page table of process %d at %#x: %w", p.PID, r.Start, err)
	}
	return buf[:n-n%entryBytes], nil
}

// pages are those of a part of memory whose entries are of some kind.
func (p *process) pages(where addrset.Set, wanted func(entry uint64) bool) (addrset.Set, error) {
	var found addrset.Set
	buf := make([]byte, min(64<<10, where.Bytes()/image.PageSize*entryBytes))
	for _, r := range where {
		for r.Start < r.End {
			all, err := p.readEntries(r, buf)
			if err != nil {
				return nil, err
			}
			for i := range len(all) / entryBytes {
				if wanted(all.at(i)) {
					found = found.AppendPage(r.Start)
				}
				r.Start += image.PageSize
			}
		}
	}
	return found, nil
}

// populated are the pages of a part of a private mapping that hold something of
// their own, and perhaps some more that read as if they did not.
func (p *process) populated(m *image.Mapping, part image.AddressRange) (addrset.Set, error) {
	return p.pages(addrset.Set{part}, func(entry uint64) bool {
		// The file's own pages are at the destination too.
		own := m.Backing == image.BackingAnonymous || entry&entryFile == 0
		return entry&(entryPresent|entrySwapped) != 0 && entry&entryGuard == 0 && own
	})
}

// shared are pages that others have, too, since fork(2).
func (p *process) shared(where addrset.Set) (addrset.Set, error) {
	return p.pages(where, func(entry uint64) bool {
		return entry&(entryPresent|entryFile|entryExclusive) == entryPresent && !dirty.IsZeros(entry)
	})
}

// common are the pages of a part of memory that a process has in common with another one since fork(2): as long as neither writes
// there, the entries of both lead to one frame, but for pages of zeros, which all have. Where the other one has written since its
// tracker, of the given kind, has looked, nothing is; that of no kind tells all.
//
// Both may run. What the process writes after the call is for its own tracker to tell. Its entries are read before and after the
// other one's, as the kernel may move a page to where another one was.
func (p *process) common(other *process, where addrset.Set, tracker dirty.Kind) (addrset.Set, error) {
	const kind = entryPresent | entrySwapped | entryFile | entryGuard
	var found addrset.Set
	var buffers [3][]byte
	for i := range buffers {
		buffers[i] = make([]byte, 64<<10)
	}
	for _, r := range where {
		for r.Start < r.End {
			var read [3]entries
			pages := len(buffers[0]) / entryBytes
			for i, of := range []*process{p, other, p} {
				var err error
				if read[i], err = of.readEntries(r, buffers[i]); err != nil {
					return nil, err
				}
				pages = min(pages, len(read[i])/entryBytes)
			}
			for i := range pages {
				entry := read[1].at(i)
				frame := entry & (kind | entryFrame)
				if entry&kind == entryPresent && frame != entryPresent && !dirty.IsZeros(entry) && !isWritten(entry, tracker) &&
					read[0].at(i)&(kind|entryFrame) == frame && read[2].at(i)&(kind|entryFrame) == frame {
					found = found.AppendPage(r.Start)
				}
				r.Start += image.PageSize
			}
		}
	}
	return found, nil
}
