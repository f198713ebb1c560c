package mirror

import (
	"hash/maphash"

	"github.com/pagurus-project/pagurus/migrate/internal/storage/extent"
)

const (
	chunkPages = 512
	absent     = 0 // the destination has a hole
	unknown    = 2 // the destination has some content; real hashes are odd
)

var seed = maphash.MakeSeed()

func hashPage(page []byte) uint64 { return maphash.Bytes(seed, page[:extent.PageSize]) | 1 }

// hashes describes the pages of a file on the destination, by offset. It is
// compact both for small files and for large sparse ones.
type hashes struct {
	first  []uint64
	others map[uint64][]uint64
}

func (h *hashes) get(offset uint64) uint64 {
	page, chunk := offset/extent.PageSize, h.first
	if page >= chunkPages {
		chunk = h.others[page/chunkPages]
	}
	if page%chunkPages >= uint64(len(chunk)) {
		return absent
	}
	return chunk[page%chunkPages]
}

func (h *hashes) set(offset, hash uint64) {
	page := offset / extent.PageSize
	if page < chunkPages {
		h.first = append(h.first, make([]uint64, max(0, int(page)+1-len(h.first)))...)
		h.first[page] = hash
		return
	}
	if h.others == nil {
		h.others = make(map[uint64][]uint64)
	}
	if h.others[page/chunkPages] == nil {
		h.others[page/chunkPages] = make([]uint64, chunkPages)
	}
	h.others[page/chunkPages][page%chunkPages] = hash
}

// present returns the pages of a set that are not absent.
func (h *hashes) present(within extent.Set) extent.Set {
	const chunkBytes = chunkPages * extent.PageSize
	var found extent.Builder
	for _, r := range within {
		scan := func(number uint64, chunk []uint64) {
			base := number * chunkBytes
			for at := max(base, r.Start); at < min(base+uint64(len(chunk))*extent.PageSize, r.End); at += extent.PageSize {
				if chunk[(at-base)/extent.PageSize] != absent {
					found.Add(at, at+1)
				}
			}
		}
		scan(0, h.first)
		if (r.End-r.Start)/chunkBytes > uint64(len(h.others)) {
			for number, chunk := range h.others {
				scan(number, chunk)
			}
			continue
		}
		for number := r.Start / chunkBytes; number*chunkBytes < r.End; number++ {
			scan(number, h.others[number])
		}
	}
	return found.Set()
}

// replace overwrites the hashes of the present pages of a set, and reports whether there were any.
func (h *hashes) replace(within extent.Set, hash uint64) bool {
	present := h.present(within)
	for _, r := range present {
		for at := r.Start; at < r.End; at += extent.PageSize {
			h.set(at, hash)
		}
	}
	return len(present) > 0
}
