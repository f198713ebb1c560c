package resumable

import "encoding/binary"

const (
	headBytes    = 8
	acknowledges = 1 << 63 // in a head

	// chunkBytes is the size of a backlog's buffers, and so of the longest frame.
	chunkBytes = 256 << 10
	// maxBacklogBytes is more than the buffers of two kernels hold. A peer that acknowledges nothing costs no more.
	maxBacklogBytes = 128 << 20
)

// A backlog is what was sent and may not have arrived.
type backlog struct {
	chunks     [][]byte
	first, end uint64   // where in the stream they begin and end
	spare      [][]byte // never another connection's: a peer can acknowledge what is just being written to it
}

// add appends a frame with that head, or else with as much of data as fits, and returns it.
func (b *backlog) add(head uint64, data []byte) (frame []byte) {
	if n := len(b.chunks); n == 0 || chunkBytes-len(b.chunks[n-1]) <= headBytes {
		b.forget(b.end - min(b.end, maxBacklogBytes))
		b.chunks = append(b.chunks, b.empty())
	}
	last := &b.chunks[len(b.chunks)-1]
	at := len(*last)
	data = data[:min(len(data), chunkBytes-at-headBytes)]
	*last = append(binary.BigEndian.AppendUint64(*last, head|uint64(len(data))), data...)
	b.end += uint64(len(*last) - at)
	return (*last)[at:]
}

func (b *backlog) empty() []byte {
	if n := len(b.spare); n > 0 {
		chunk := b.spare[n-1]
		b.spare = b.spare[:n-1]
		return chunk[:0]
	}
	if b.end == 0 {
		return nil // grows, as one direction carries little
	}
	return make([]byte, 0, chunkBytes)
}

// forget drops the chunks that end before a position.
func (b *backlog) forget(before uint64) {
	for len(b.chunks) > 1 && b.first+uint64(len(b.chunks[0])) <= before {
		b.first += uint64(len(b.chunks[0]))
		b.spare, b.chunks = append(b.spare, b.chunks[0]), b.chunks[1:]
	}
}

// since returns all from a position on, if it has that. It is valid until the next add.
func (b *backlog) since(position uint64) (pieces [][]byte, ok bool) {
	if position < b.first || position > b.end {
		return nil, false
	}
	skip := position - b.first
	for _, chunk := range b.chunks {
		n := min(skip, uint64(len(chunk)))
		if skip -= n; n < uint64(len(chunk)) {
			pieces = append(pieces, chunk[n:])
		}
	}
	return pieces, true
}
