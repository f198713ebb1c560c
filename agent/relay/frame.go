package relay

import (
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"sync"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// A kind says what a frame is.
type kind byte

const (
	have kind = iota + 1
	data
	end
	gone
	over
	ended // of a life
	size  // of a terminal
	modes // likewise
)

const (
	headerBytes = 5
	placeBytes  = 8
	statusBytes = 4
	// chunkBytes is the most that is under way at a time: what a pipe holds by default.
	chunkBytes = image.MaxUnsent
)

// A link is a connection between the two sides of a stream.
type link struct {
	net.Conn
	peer string
	mu   sync.Mutex // held by who writes
}

func (l *link) write(k kind, payload []byte) error {
	frame := make([]byte, headerBytes, headerBytes+len(payload))
	frame[0] = byte(k)
	binary.LittleEndian.PutUint32(frame[1:], uint32(len(payload)))
	l.mu.Lock()
	defer l.mu.Unlock()
	_, err := l.Write(append(frame, payload...))
	return err
}

func (l *link) writeHave(place uint64) error {
	return l.write(have, binary.LittleEndian.AppendUint64(nil, place))
}

// readFrame reads what may come from anybody.
func readFrame(r io.Reader) (kind, []byte, error) {
	var header [headerBytes]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return 0, nil, err
	}
	k, length := kind(header[0]), binary.LittleEndian.Uint32(header[1:])
	least, most := uint32(0), uint32(0)
	switch k {
	case have:
		least, most = placeBytes, placeBytes
	case data:
		least, most = 1, chunkBytes
	case ended:
		least, most = statusBytes, statusBytes
	case size:
		least, most = sizeBytes, sizeBytes
	case modes:
		least, most = modesBytes, modesBytes
	case end, gone, over:
	default:
		return 0, nil, fmt.Errorf("unknown frame type %d", k)
	}
	if length < least || length > most {
		return 0, nil, fmt.Errorf("frame type %d has invalid length %d", k, length)
	}
	payload := make([]byte, length)
	_, err := io.ReadFull(r, payload)
	return k, payload, err
}
