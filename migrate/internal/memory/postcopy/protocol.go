package postcopy

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/pageserver"
)

// Each direction of a connection is a page stream. The source answers each request with one round.
const (
	kindReady      uint8 = 1 // to the source, first
	kindFault      uint8 = 2 // to the source: a request that a thread waits for
	kindBackground uint8 = 3 // to the source: any other request
	kindOver       uint8 = 4 // to the source, last: migrate.PostCopy as JSON
	kindGone       uint8 = 5 // to the destination: why the pages can never be read
)

const (
	pageSize = image.PageSize
	// maxRequestPages bounds one request.
	maxRequestPages = 256
	// maxPages is the size of an address space.
	maxPages = 1 << 36
)

var errMalformed = errors.New("malformed post-copy message")

// Eligible reports whether the pages of a mapping can arrive after the thaw. The kernel
// reports no missing pages in private file mappings, populates locked memory at once,
// and has no event for wiping on fork or for a growing stack.
func Eligible(m *image.Mapping) bool {
	const special = image.FlagLocked | image.FlagGrowsDown | image.FlagWipeOnFork | image.FlagSealed
	return m.Private() && m.Plain() && m.Prot == unix.PROT_READ|unix.PROT_WRITE && m.Flags&special == 0
}

// MemoryFile returns the path of a /proc/PID/mem that the tree has open, or "". Reading it fails at a missing page.
func MemoryFile(m *image.Image) string {
	for i := range m.Files {
		if f := &m.Files[i]; f.Kind == image.FileKernel && memoryPath.MatchString(f.Path) {
			return f.Path
		}
	}
	return ""
}

var memoryPath = regexp.MustCompile(`^/proc/\d+(/task/\d+)?/mem$`)

// Missing lists the pages that are left to post-copy.
type Missing map[pageserver.SpaceID]pageserver.PageSet

// chunkBytes is an encoded chunk of a page set: its space, its number and its bitmap.
const chunkBytes = 4 + 8 + 64*8

// Encode encodes the bitmaps, whose size does not depend on fragmentation.
func (m Missing) Encode() (data []byte) {
	for _, id := range slices.Sorted(maps.Keys(m)) {
		for _, number := range slices.Sorted(maps.Keys(m[id])) {
			data = binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint32(data, uint32(id)), number)
			for _, word := range m[id][number] {
				data = binary.LittleEndian.AppendUint64(data, word)
			}
		}
	}
	return data
}

// DecodeMissing decodes a list from another host.
func DecodeMissing(data []byte) (Missing, error) {
	if len(data)%chunkBytes != 0 {
		return nil, fmt.Errorf("%w: list of missing pages has %d bytes", errMalformed, len(data))
	}
	m := make(Missing)
	for chunk := range slices.Chunk(data, chunkBytes) {
		id, number := pageserver.SpaceID(binary.LittleEndian.Uint32(chunk)), binary.LittleEndian.Uint64(chunk[4:])
		var words [64]uint64
		for i := range words {
			words[i] = binary.LittleEndian.Uint64(chunk[12+8*i:])
		}
		if number >= maxPages/4096 || words == [64]uint64{} || m[id][number] != nil {
			return nil, fmt.Errorf("%w: invalid chunk %d of memory space %d", errMalformed, number, id)
		}
		m.of(id)[number] = &words
	}
	return m, nil
}

// of returns the set of a space, creating it if necessary.
func (m Missing) of(id pageserver.SpaceID) pageserver.PageSet {
	if m[id] == nil {
		m[id] = make(pageserver.PageSet)
	}
	return m[id]
}

// encodeRanges encodes a space (4 bytes) and, for each range, its first page and its length (8 bytes each).
func encodeRanges(id pageserver.SpaceID, ranges []pageserver.Range) []byte {
	data := binary.LittleEndian.AppendUint32(make([]byte, 0, 4+16*len(ranges)), uint32(id))
	for _, r := range ranges {
		data = binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(data, uint64(r.First)), r.Pages)
	}
	return data
}

func decodeRanges(data []byte) (runs []pageserver.Run, pages uint64, err error) {
	if len(data)%16 != 4 {
		return nil, 0, fmt.Errorf("%w: list of ranges has %d bytes", errMalformed, len(data))
	}
	id := pageserver.SpaceID(binary.LittleEndian.Uint32(data))
	for entry := range slices.Chunk(data[4:], 16) {
		first, n := binary.LittleEndian.Uint64(entry), binary.LittleEndian.Uint64(entry[8:])
		if n == 0 || first >= maxPages || n > maxPages-first {
			return nil, 0, fmt.Errorf("%w: pages %d+%d are out of range", errMalformed, first, n)
		}
		runs, pages = append(runs, pageserver.Run{Space: id, Range: pageserver.Range{First: pageserver.PageNo(first), Pages: n}}), pages+n
	}
	return runs, pages, nil
}

func pagesAt(addr, bytes uint64) pageserver.Range {
	return pageserver.Range{First: pageserver.PageNo(addr / pageSize), Pages: bytes / pageSize}
}

func addressOf(page pageserver.PageNo) uint64 { return uint64(page) * pageSize }

// firstWithin returns the first part of a range that is in a set.
func firstWithin(set pageserver.PageSet, r pageserver.Range) (pageserver.Range, bool) {
	for part := range set.Within(r) {
		return part, true
	}
	return pageserver.Range{}, false
}
