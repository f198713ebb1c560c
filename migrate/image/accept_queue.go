package image

import (
	"fmt"

	"github.com/pagurus-project/pagurus/tcprepair"
)

// AcceptQueues are connections that nobody has accepted when the process left.
type AcceptQueues struct {
	Queues []AcceptQueue `cbor:"queues"`
	Sent   []SentAhead   `cbor:"sent,omitempty"`
	Lost   []string      `cbor:"lost,omitempty"` // why, of those that could not be taken along
}

// SentAhead is what a unix socket has sent before its connection was accepted.
type SentAhead struct {
	Socket Index     `cbor:"socket"` // of the image
	Queue  []Message `cbor:"queue"`
	// Closed describes a client that no longer exists. Socket is then its listener.
	Closed *ClosedClient `cbor:"closed,omitempty"`
}

// A ClosedClient is a unix socket that was closed before its connection was accepted.
type ClosedClient struct {
	UID  uint32 `cbor:"uid"`
	GID  uint32 `cbor:"gid"`
	Name []byte `cbor:"name,omitempty"`
}

// An AcceptQueue is what waits in one listener, in order.
type AcceptQueue struct {
	PID         int                 `cbor:"pid"`
	FD          int                 `cbor:"fd"` // one of the listener's descriptors there
	Connections []*tcprepair.Socket `cbor:"connections"`
	// HalfOpen says that their handshakes are not complete. It is set only for a destination that has offered it (wire.AskListeners).
	HalfOpen bool `cbor:"half_open,omitempty"`
}

// Encode writes the queues down.
func (q *AcceptQueues) Encode() ([]byte, error) { return encode(q) }

// DecodeAcceptQueues reads queues that may come from anybody and checks them.
func DecodeAcceptQueues(data []byte) (*AcceptQueues, error) {
	var q AcceptQueues
	if err := decode(data, &q); err != nil {
		return nil, fmt.Errorf("decoding accept queues: %w", err)
	}
	for _, queue := range q.Queues {
		for _, s := range queue.Connections {
			if s == nil || !s.State.Connected() {
				return nil, invalid("an accept queue entry is not a connection")
			}
			if err := s.Validate(); err != nil {
				return nil, fmt.Errorf("decoding accept queues: %w", err)
			}
		}
	}
	return &q, nil
}
