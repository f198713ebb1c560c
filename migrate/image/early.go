package image

import (
	"fmt"

	"github.com/pagurus-project/pagurus/tcprepair"
)

// Early are connections as they were while their process still ran.
type Early struct {
	Connections []EarlyConnection `cbor:"connections"`
	Rings       []EarlyRing       `cbor:"rings,omitempty"`
}

// An EarlyConnection is one that owes its peer nothing.
type EarlyConnection struct {
	Flags int               `cbor:"flags"` // as of a File
	TCP   *tcprepair.Socket `cbor:"tcp"`
}

// Encode writes them down.
func (e *Early) Encode() ([]byte, error) { return encode(e) }

// DecodeEarly reads connections that may come from anybody and checks them.
func DecodeEarly(data []byte) (*Early, error) {
	var e Early
	if err := decode(data, &e); err != nil {
		return nil, fmt.Errorf("decoding pre-staged connections: %w", err)
	}
	for i := range e.Connections {
		s := e.Connections[i].TCP
		if s == nil {
			return nil, invalid("a pre-staged connection is empty")
		}
		if err := s.Validate(); err != nil {
			return nil, fmt.Errorf("decoding pre-staged connections: %w", err)
		}
		if s.State != tcprepair.Established || s.Settled() == nil {
			return nil, invalid("a pre-staged connection is not established and idle")
		}
	}
	return &e, validateEarlyRings(e.Rings)
}
