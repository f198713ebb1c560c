package precopy

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"os"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
)

// An object is memory that has an identity of its own (image.Object). The dirty trackers tell the stores
// through the mappings that they know. If it may have changed in another way, it is compared, page by page,
// with hashes of what was sent; in the freeze that costs the reading of all of it. With system call marks
// and an accessWatch, that is known of each round. Without them its times tell, which every write fault
// changes, and an object that has ever had a descriptor is always compared in the freeze.
type object struct {
	space     uint32
	file      *os.File // nil: nobody has it any more, or it is mirrored
	carried   bool
	mirrored  bool          // a carried file whose content package mirror sends
	hashes    *hashes       // of what was sent
	told      bool          // the trackers tell everything, of processes that they know
	timed     bool          // a file with a name that the tree does not write to: its times tell
	watch     int           // of the accessWatch; 0: it has none
	segment   int           // its System V ID, or -1
	access    *access       // in this round; nil unless the watch and the marks stand in for the times
	unscanned bool          // the final round has left its mappings out
	size      uint64        // that the destination was told last, in bytes
	sent      addrset.Set   // offsets of what the destination holds
	seen      change        // when the content was last compared
	compared  time.Duration // how long the last round compared it; 0 if it did not
}

// change is what changes when a file is written to.
type change struct {
	mtime, ctime, bytes int64
	lives               Lives
	access              access
}

// access changes when an object is opened, written through a descriptor, or attached.
type access struct {
	events      uint64
	attachments [4]int64
}

// stores are the offsets in an object where the trackers saw some.
type stores struct {
	at       addrset.Set
	anywhere bool // perhaps, too, by way of a mapping that was not tracked
}

func newObject(o *file.Object, trackersTell bool) *object {
	segment := -1
	if o.Kind == image.ObjectSegment {
		segment = o.ID
	}
	return &object{segment: segment, space: o.Space, file: o.File, carried: o.Kind == image.ObjectCarried, hashes: newHashes(), told: o.Kind == image.ObjectSharedAnonymous && o.HugePage == 0 && trackersTell}
}

// survey finds the pages of the object that are to be sent, and those that the
// destination holds and that are not there any more. Size is what the destination takes for its size.
func (o *object) survey(ctx context.Context, written stores, size uint64, l Lives, final bool) (send, drop addrset.Set, err error) {
	if o.file == nil {
		drop, o.sent = o.sent, nil
		return nil, drop, nil
	}
	// Before anything is looked at: what changes meanwhile changes this again.
	now, err := o.lastChange()
	if err != nil {
		return nil, nil, err
	}
	switch {
	case o.timed:
	case o.access != nil:
		now = change{bytes: now.bytes, lives: l, access: *o.access}
	default:
		now.lives = l.ofProcesses()
	}
	suspect := final && !o.told && !o.timed && o.access == nil || written.anywhere || now != o.seen
	// No hole can have appeared in an object that is not suspect, and to find the holes takes long.
	const fewBytes = 4 << 20
	there := addrset.Union(o.sent, written.at.Within(addrset.Set{{End: pageAlign(size)}}))
	if !final || suspect || o.access == nil || size != o.size || there.Bytes() > o.sent.Bytes()+fewBytes {
		if there, err = o.extents(size); err != nil {
			return nil, nil, err
		}
	}
	o.size = size
	send = addrset.Union(written.at.Within(there), there.Without(o.sent))
	drop = o.sent.Without(there).Within(addrset.Set{{Start: 0, End: pageAlign(size)}})
	o.compared = 0
	if suspect {
		start := time.Now()
		other, err := o.compare(ctx, there.Without(send))
		if err != nil {
			return nil, nil, err
		}
		send, o.compared = addrset.Union(send, other), time.Since(start)
	}
	o.seen, o.sent = now, there
	if o.timed && time.Since(time.Unix(0, max(now.mtime, now.ctime))) < sameTime {
		o.seen = change{} // what is written next may not show
	}
	return send, drop, nil
}

// comparisonTime estimates how long the freeze will compare the object. If the last round
// had to compare it, the freeze probably will too.
func (o *object) comparisonTime() time.Duration {
	const bytesPerSecond = 4 << 30
	switch {
	case o.file == nil:
		return 0
	case o.compared > 0 || o.told || o.timed || o.access != nil:
		return o.compared
	}
	return time.Duration(float64(o.sent.Bytes()) / bytesPerSecond * float64(time.Second))
}

// sameTime is longer than two changes of a file can lie apart and leave it the same times.
const sameTime = 50 * time.Millisecond

func (o *object) lastChange() (change, error) {
	var st unix.Stat_t
	if err := unix.Fstat(int(o.file.Fd()), &st); err != nil {
		return change{}, fmt.Errorf("reading the status of object %s: %w", o.file.Name(), err)
	}
	return change{mtime: st.Mtim.Nano(), ctime: st.Ctim.Nano(), bytes: st.Size}, nil
}

func pageAlign(n uint64) uint64 { return (n + image.PageSize - 1) &^ (image.PageSize - 1) }

// extents are the parts of the object that are not holes.
func (o *object) extents(size uint64) (addrset.Set, error) {
	if o.file == nil {
		return nil, nil
	}
	var found []image.AddressRange
	for at := int64(0); at < int64(size); {
		start, err := unix.Seek(int(o.file.Fd()), at, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			break
		}
		var end int64
		if err == nil {
			end, err = unix.Seek(int(o.file.Fd()), start, unix.SEEK_HOLE)
		}
		if errors.Is(err, unix.ENXIO) {
			break // it has shrunk since
		}
		if err != nil {
			return nil, fmt.Errorf("finding data in object %s: %w", o.file.Name(), err)
		}
		found = append(found, image.AddressRange{
			Start: uint64(start) &^ (image.PageSize - 1),
			End:   min(pageAlign(uint64(end)), pageAlign(size)),
		})
		at = end
	}
	return addrset.Union(found), nil
}

// compare finds the pages that are not as they were sent.
func (o *object) compare(ctx context.Context, which addrset.Set) (addrset.Set, error) {
	const piece = 256 << 10
	var mu sync.Mutex
	var differ []image.AddressRange
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(runtime.GOMAXPROCS(0))
	buffers := sync.Pool{New: func() any { return new([piece]byte) }}
	for _, r := range which {
		for at := r.Start; at < r.End; at += piece {
			group.Go(func() error {
				if ctx.Err() != nil {
					return context.Cause(ctx)
				}
				buf := buffers.Get().(*[piece]byte)
				defer buffers.Put(buf)
				part := buf[:min(piece, r.End-at)]
				found, err := o.comparePiece(at, part)
				mu.Lock()
				defer mu.Unlock()
				differ = append(differ, found...)
				return err
			})
		}
	}
	err := group.Wait()
	return addrset.Union(differ), err
}

func (o *object) comparePiece(at uint64, buf []byte) ([]image.AddressRange, error) {
	n, err := unix.Pread(int(o.file.Fd()), buf, int64(at))
	if err != nil {
		return nil, fmt.Errorf("reading object %s: %w", o.file.Name(), err)
	}
	clear(buf[o.within(n, at):])
	var differ []image.AddressRange
	for ; len(buf) > 0; buf = buf[image.PageSize:] {
		if !o.hashes.same(at/image.PageSize, buf[:image.PageSize]) {
			differ = append(differ, image.AddressRange{Start: at, End: at + image.PageSize})
		}
		at += image.PageSize
	}
	return differ, nil
}

// within is how many of n bytes at an offset the destination has room for. What
// was appended since it was told the size comes with a later round; until then
// the rest of the last page counts as zero on both sides.
func (o *object) within(n int, at uint64) int {
	return int(min(uint64(n), o.size-min(at, o.size)))
}

// hashes remembers pages by their hashes, which nobody outside of this process
// can foresee.
type hashes struct {
	seed maphash.Seed

	mu     sync.Mutex
	chunks map[uint64]*hashChunk
}

const chunkPages = 512

// A hashChunk is about adjacent pages; 0: not known.
type hashChunk [chunkPages]uint64

func newHashes() *hashes {
	return &hashes{seed: maphash.MakeSeed(), chunks: make(map[uint64]*hashChunk)}
}

// of is never 0.
func (h *hashes) of(page []byte) uint64 { return maphash.Bytes(h.seed, page) | 1 }

func (h *hashes) chunk(page uint64) *hashChunk {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := h.chunks[page/chunkPages]
	if c == nil {
		c = new(hashChunk)
		h.chunks[page/chunkPages] = c
	}
	return c
}

// note remembers adjacent pages. Different pages may be noted at the same time.
func (h *hashes) note(page uint64, content []byte) {
	for ; len(content) > 0; content = content[image.PageSize:] {
		h.chunk(page)[page%chunkPages] = h.of(content[:image.PageSize])
		page++
	}
}

// same reports whether a page is as it was noted.
func (h *hashes) same(page uint64, content []byte) bool {
	return h.chunk(page)[page%chunkPages] == h.of(content)
}

// Lives changes whenever an untracked process or mapping of the tree may have written to shared memory. It is taken before a layout.
type Lives struct {
	Started uint64 // processes started by the tree or, if that is unknown, the kernel's last PID
	Unseen  int    // processes that ran or exited before they were tracked
	Marked  bool   // the system calls of all processes are counted
	Aliases uint64 // the sum of those marks
}

// ofProcesses leaves the marks out.
func (l Lives) ofProcesses() Lives { return Lives{Started: l.Started, Unseen: l.Unseen} }
