package kind

import (
	"encoding/binary"
	"io"
	"math"
	"slices"

	"golang.org/x/sys/unix"
)

// BuildID returns what the linker wrote into a program or library so that it is told from others (ld(1), --build-id), or
// nothing. To read it takes no time, whatever the size: it serves as the digest of what is mapped.
func (d *Digests) BuildID(path string, st *unix.Stat_t) []byte {
	key := digestKeyOf(st)
	d.mu.Lock()
	id, known := d.builds[key]
	d.mu.Unlock()
	if known {
		return id
	}
	file, err := OpenSame(path, unix.O_RDONLY|unix.O_NONBLOCK, new(*st))
	if err != nil {
		return nil // not cached: the cause, such as a lease, may pass
	}
	defer file.Close()
	id = ReadBuildID(file)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.builds[key] = id
	return id
}

// ReadBuildID finds it in an ELF file of 64 bits (elf(5)). Programs may be anybody's, who can have written anything there.
func ReadBuildID(file io.ReaderAt) []byte {
	const (
		magic      = "\x7fELF\x02\x01" // ELFCLASS64, ELFDATA2LSB
		headerSize = 64
		entrySize  = 56 // of a program header
		maxEntries = 128
		note       = 4 // PT_NOTE
		maxNotes   = 64 << 10
	)
	order := binary.LittleEndian
	var header [headerSize]byte
	if n, _ := file.ReadAt(header[:], 0); n < headerSize || string(header[:len(magic)]) != magic || order.Uint16(header[54:]) != entrySize {
		return nil
	}
	entries := make([]byte, entrySize*min(int(order.Uint16(header[56:])), maxEntries))
	n, _ := file.ReadAt(entries, int64(order.Uint64(header[32:])&math.MaxInt64)) // what is not there says nothing
	for e := range slices.Chunk(entries[:n-n%entrySize], entrySize) {
		if order.Uint32(e) != note {
			continue
		}
		notes := make([]byte, min(order.Uint64(e[32:]), maxNotes))
		n, _ := file.ReadAt(notes, int64(order.Uint64(e[8:])&math.MaxInt64))
		if id := buildIDIn(notes[:n]); len(id) > 0 {
			return id
		}
	}
	return nil
}

// buildIDIn finds it among the notes of an ELF file.
func buildIDIn(notes []byte) []byte {
	const header, gnuBuildID = 12, 3 // NT_GNU_BUILD_ID
	order := binary.LittleEndian
	aligned := func(n uint32) uint64 { return (uint64(n) + 3) &^ 3 }
	for len(notes) >= header {
		name, desc, typ := order.Uint32(notes), order.Uint32(notes[4:]), order.Uint32(notes[8:])
		notes = notes[header:]
		if aligned(name)+uint64(desc) > uint64(len(notes)) {
			return nil
		}
		value := notes[aligned(name):][:desc]
		if typ == gnuBuildID && string(notes[:name]) == "GNU\x00" {
			return value
		}
		notes = notes[min(aligned(name)+aligned(desc), uint64(len(notes))):]
	}
	return nil
}
