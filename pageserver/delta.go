package pageserver

import (
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
)

// deltaMapBytes is the bitmap at the start of a delta frame's payload.
const deltaMapBytes = maxBlockPages / 8

// A DeltaCache keeps the last version sent of some rewritten pages, so that the next can be
// sent as a difference. The receiver must support delta frames, and its Sink must also be a
// [Source]. Its methods may be called from any goroutine.
type DeltaCache struct {
	eligible func(SpaceID) bool
	slots    []deltaSlot
}

// A deltaSlot is one entry of a direct-mapped cache.
type deltaSlot struct {
	mu      sync.Mutex
	content *[PageSize]byte // allocated on first use
	valid   bool
	space   SpaceID
	page    PageNo
	paidIn  uint32 // the round in which it was stored or last saved bytes
}

// NewDeltaCache returns a cache of at most the given size for the spaces that are eligible.
// Whatever changes a page at the receiver, other than this stream, must call Forget.
func NewDeltaCache(bytes int, eligible func(SpaceID) bool) *DeltaCache {
	return &DeltaCache{eligible: eligible, slots: make([]deltaSlot, max(1, bytes/PageSize))}
}

func (c *DeltaCache) slot(space SpaceID, page PageNo) *deltaSlot {
	return &c.slots[(mix(uint64(space))>>1+uint64(page))%uint64(len(c.slots))]
}

// Forget removes pages from the cache, which may be nil.
func (c *DeltaCache) Forget(space SpaceID, r Range) {
	if c == nil {
		return
	}
	for page := range (Range{r.First, min(r.Pages, uint64(len(c.slots)))}).each {
		s := c.slot(space, page)
		s.mu.Lock()
		s.valid = s.valid && (s.space != space || !r.contains(Range{s.page, 1}))
		s.mu.Unlock()
	}
}

// exchange records a page's new content, and replaces that with its XOR with the
// cached version if at most half of the words differ.
func (c *DeltaCache) exchange(space SpaceID, page PageNo, content []byte, spec *RoundSpec) (replaced bool) {
	s := c.slot(space, page)
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.valid && s.space == space && s.page == page:
		if !similar(s.content[:], content) {
			copy(s.content[:], content)
			return false
		}
		subtle.XORBytes(content, content, s.content[:])
		subtle.XORBytes(s.content[:], s.content[:], content)
		s.paidIn = spec.N
		return true
	case spec.Rewritten && (!s.valid || spec.N > s.paidIn+1): // its page has had a round in which to pay
		if s.content == nil {
			s.content = new([PageSize]byte)
		}
		copy(s.content[:], content)
		s.valid, s.space, s.page, s.paidIn = true, space, page, spec.N
	}
	return false
}

func similar(a, b []byte) bool {
	const wordBytes = 8
	differing := 0
	for i := 0; i < PageSize && differing <= PageSize/wordBytes/2; i += wordBytes {
		if binary.NativeEndian.Uint64(a[i:]) != binary.NativeEndian.Uint64(b[i:]) {
			differing++
		}
	}
	return differing <= PageSize/wordBytes/2
}

// subtractCached turns the classified pages of a block into deltas where that pays.
func (b *outBlock) subtractCached(c *DeltaCache, content []byte, spec *RoundSpec) {
	if b.deltas = 0; c == nil || !c.eligible(b.space) {
		return
	}
	for _, r := range b.zero {
		c.Forget(b.space, r)
	}
	i := 0
	for _, r := range b.kept {
		for page := range r.each {
			if c.exchange(b.space, page, content[i*PageSize:][:PageSize], spec) {
				b.deltas |= 1 << i
			}
			i++
		}
	}
}

// addPlaced turns the deltas of a block back into pages. The block's checksum covers the result.
func (b *inBlock) addPlaced(sink Sink, space SpaceID, bitmap, content []byte) error {
	placed, ok := sink.(Source)
	if !ok {
		return fmt.Errorf("delta frames: %w", errors.ErrUnsupported)
	}
	var bases []Range
	var offsets []int
	i := 0
	for _, r := range b.ranges {
		for page := range r.each {
			if bitmap[i/8]&(1<<(i%8)) != 0 {
				bases, offsets = appendPage(bases, page), append(offsets, i*PageSize)
			}
			i++
		}
	}
	if len(bases) == 0 {
		return fmt.Errorf("%w: delta frame without deltas", ErrCorrupt)
	}
	b.bases = sized(b.bases, len(offsets)*PageSize)
	if _, err := placed.Read(space, bases, b.bases); err != nil {
		return fmt.Errorf("reading the previous version of %s: %w", describe(space, bases), err)
	}
	for i, offset := range offsets {
		page := content[offset:][:PageSize]
		subtle.XORBytes(page, page, b.bases[i*PageSize:][:PageSize])
	}
	return nil
}
