package precopy

import (
	"context"
	"errors"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
)

// The final scan reads the page tables of shared memory once for each process, and a database may not have
// used much of its buffers. A store allocates a page, so a hole in the object of a frozen tree needs no scan.

const (
	leastHoleBytes = 1 << 20 // a smaller hole is quicker to scan than to confirm
	maxNewExtents  = 64      // in one former hole; the rest of it is scanned
)

// findHoles returns the large holes of the watched objects, which are on tmpfs. The tree is frozen.
func (m *Memory) findHoles() map[image.Index]addrset.Set {
	all := make(map[image.Index]addrset.Set)
	for i, o := range m.objects {
		if o.file != nil && o.access != nil {
			all[i] = o.unsentHoles()
		}
	}
	return all
}

// unsentHoles returns ranges that are holes both here and on the destination. After an error, it finds fewer.
func (o *object) unsentHoles() (holes addrset.Set) {
	raw, err := o.file.SyscallConn() // the dump may close the file meanwhile
	if err != nil || o.size < leastHoleBytes {
		return nil
	}
	_ = raw.Control(func(fd uintptr) {
		for _, unsent := range (addrset.Set{{End: pageAlign(o.size)}}).Without(o.sent) {
			holes = append(holes, holesIn(int(fd), unsent)...)
		}
	})
	return holes
}

func holesIn(fd int, r image.AddressRange) (holes addrset.Set) {
	for n := 0; n < maxNewExtents && r.Start+leastHoleBytes <= r.End; n++ {
		data, err := unix.Seek(fd, int64(r.Start), unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) || err == nil && uint64(data) >= r.End {
			return append(holes, r)
		}
		if err != nil {
			break
		}
		if end := uint64(data) &^ (image.PageSize - 1); end >= r.Start+leastHoleBytes {
			holes = append(holes, image.AddressRange{Start: r.Start, End: end})
		}
		hole, err := unix.Seek(fd, data, unix.SEEK_HOLE)
		if err != nil {
			break
		}
		r.Start = pageAlign(uint64(hole))
	}
	return holes
}

// narrowedFinal is [dirty.Tracker.Final] without the parts that the tracker can leave out.
// It calls holes only if a mapping is shared.
func (p *process) narrowedFinal(ctx context.Context, mappings []image.Mapping, keepsTables bool, holes func() map[image.Index]addrset.Set) ([]dirty.Changes, error) {
	tracker, ok := p.Tracker.(*dirty.Async)
	if !ok {
		return p.Tracker.Final(ctx, mappings)
	}
	var skipped []image.AddressRange
	for i := range mappings {
		m := &mappings[i]
		if !m.Shared || m.Backing != image.BackingObject {
			continue
		}
		for _, r := range holes()[m.Object].Within(addrset.Set{{Start: m.Offset, End: m.Offset + m.Bytes()}}) {
			skipped = append(skipped, image.AddressRange{Start: r.Start - m.Offset + m.Start, End: r.End - m.Offset + m.Start})
		}
	}
	tracker.KeepsTables(keepsTables)
	tracker.SkipHoles(skipped)
	return tracker.Final(ctx, mappings)
}
