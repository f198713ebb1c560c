package sqlite

import (
	"encoding/binary"
	"io"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// A Process is an address space.
type Process struct {
	Memory   io.ReaderAt
	Mappings []image.Mapping
}

var le = binary.LittleEndian

// read returns zeros for what is not mapped.
func (p Process) read(at uint64, n int) []byte {
	buf := make([]byte, n)
	if (&image.Memory{Mappings: p.Mappings}).At(at) != nil {
		_, _ = p.Memory.ReadAt(buf, int64(at))
	}
	return buf
}

func (p Process) word(at uint64) uint64 { return le.Uint64(p.read(at, 8)) }
func (p Process) int(at uint64) uint32  { return le.Uint32(p.read(at, 4)) }

// eachChunk skips pages that cannot be read, because a running process may unmap them.
func (p Process) eachChunk(ranges []image.AddressRange, visit func(at uint64, chunk []byte)) {
	var buf []byte
	for _, r := range ranges {
		for at := r.Start; at < r.End; {
			size := int(min(r.End-at, 256<<10))
			buf = slices.Grow(buf[:0], size)
			n, _ := p.Memory.ReadAt(buf[:size], int64(at))
			visit(at, buf[:n])
			at += max(uint64(n), image.PageSize)
		}
	}
}

// Offsets in sqlite3_vfs, which begins with iVersion and szOsFile.
const vfsPathname, vfsNext, vfsName, vfsOpen = 8, 16, 24, 40

// maxData is the size of the largest data segment that is searched for SQLite.
const maxData = 64 << 20

// Libraries caches what looks like an sqlite3_vfs in each data segment. Forked processes have the same segments.
type Libraries map[[3]uint64][]uint64

// Find returns the addresses of the unix file systems of each SQLite that a process has initialized.
func (l Libraries) Find(p Process) (found []uint64) {
	initialized := false
	for i := range p.Mappings {
		m := &p.Mappings[i]
		if !m.Private() || m.Prot&unix.PROT_WRITE == 0 || m.Backing == image.BackingAnonymous || m.Bytes() > maxData {
			continue
		}
		for _, at := range l.candidates(p, m) {
			if string(p.read(p.word(at+vfsName), 4)) == "unix" {
				found, initialized = append(found, at), initialized || p.word(at+vfsNext) != 0
			}
		}
	}
	if !initialized {
		return nil
	}
	return found
}

// candidates looks only at integers, because the loader may not have relocated the pointers yet.
func (l Libraries) candidates(p Process, m *image.Mapping) []uint64 {
	key := [3]uint64{m.Start, m.End, m.Offset}
	found, known := l[key]
	if known {
		return found
	}
	var previous uint64
	p.eachChunk([]image.AddressRange{m.AddressRange}, func(at uint64, chunk []byte) {
		for i := 0; i+8 <= len(chunk); i += 8 {
			version, fileBytes, pathBytes := uint32(previous), previous>>32, le.Uint64(chunk[i:])
			if version-1 < 3 && fileBytes >= 64 && fileBytes <= 512 && pathBytes >= 512 && pathBytes <= 65536 {
				found = append(found, at+uint64(i)-vfsPathname)
			}
			previous, known = pathBytes, true
		}
	})
	if known { // otherwise the process has exited
		l[key] = found
	}
	return found
}

// An Index has the addresses at which a process may have a unixFile.
type Index struct {
	vfs   []uint64
	files map[uint64]bool
}

// Use sets the result of Libraries.Find, and reports whether all memory must be scanned again.
func (x *Index) Use(vfs []uint64) (changed bool) {
	if changed = !slices.Equal(x.vfs, vfs); changed {
		x.vfs, x.files = vfs, make(map[uint64]bool)
	}
	return changed
}

// Scan adds what some pages have.
func (x *Index) Scan(p Process, pages []image.AddressRange) {
	first, span := x.vfs[0], x.vfs[len(x.vfs)-1]-x.vfs[0]
	p.eachChunk(pages, func(at uint64, chunk []byte) {
		for ; len(chunk) >= 8; at, chunk = at+8, chunk[8:] {
			if word := le.Uint64(chunk); word-first <= span && slices.Contains(x.vfs, word) {
				x.files[at-fileVFS] = true
			}
		}
	})
}
