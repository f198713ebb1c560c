package member

// memberlist trusts whoever has the key, which is every host: it ends the process for an empty message or a short list of versions, and
// inflates without a bound what is compressed, again and again. A datagram that a stranger has overheard ends it, too, if he changes
// its first byte, which is not authenticated (decryptPayload, security.go). So it gets only what has the shape of its own messages (net.go).

import (
	"bytes"
	"compress/lzw"
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"
)

// Kinds of messages, each the first byte of one.
const (
	pingMsg = iota
	indirectPingMsg
	ackRespMsg
	suspectMsg
	aliveMsg
	deadMsg
	pushPullMsg
	compoundMsg
	_ // userMsg, of which we have none
	compressMsg
	encryptMsg
	nackRespMsg
	hasCrcMsg
	errMsg
)

const (
	// encryption is the version without padding, which all have sent since version 2 of the protocol.
	encryption = 1
	// maxPacketBytes is more than memberlist puts into a datagram (UDPBufferSize), compressed or not.
	maxPacketBytes = 2 << 10
	// maxStreamBytes is likewise for all that a member knows: maxNodes of the usual size.
	maxStreamBytes = 2 << 20
	maxNodes       = 2 * maxRumoured
	streamHead     = 5 // bytes: encryptMsg, and the length of what follows
	versionBytes   = 6 // of a node
)

var (
	errSeal  = errors.New("message is not encrypted with this cluster's gossip key")
	errShape = errors.New("malformed gossip message")
)

// These have to be as memberlist's are, in the order of their fields, too: MessagePack may give them by their positions.
type (
	pushPullHeader struct {
		Nodes, UserStateLen int
		Join                bool
	}
	pushNodeState struct {
		Name        string
		Addr        []byte
		Port        uint16
		Meta        []byte
		Incarnation uint32
		State       int
		Vsn         []uint8
	}
	compress struct {
		Algo uint8
		Buf  []byte
	}
)

// A screen says what is wrong with a message. Any goroutine may use it.
type screen struct{ aead cipher.AEAD }

func newScreen(key []byte) (screen, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return screen{}, err
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	return screen{aead}, err
}

func (s screen) open(sealed, head []byte) ([]byte, error) {
	if len(sealed) > 0 && sealed[0] == encryption {
		if m, err := s.aead.Open(nil, nil, sealed[1:], head); err == nil {
			return m, nil
		}
	}
	return nil, errSeal
}

// packet looks at a datagram.
func (s screen) packet(sealed []byte) error {
	m, err := s.open(sealed, nil)
	if err != nil {
		return err
	}
	if len(m) >= 5 && m[0] == hasCrcMsg {
		m = m[5:]
	}
	if m, err = inflate(m, maxPacketBytes); err != nil {
		return err
	}
	if m[0] != compoundMsg {
		return plain(m)
	}
	if len(m) < 2 || len(m) < 2+2*int(m[1]) {
		return errShape
	}
	lengths, parts := m[2:2+2*int(m[1])], m[2+2*int(m[1]):]
	for length := range slices.Chunk(lengths, 2) {
		n := int(binary.BigEndian.Uint16(length))
		if n > len(parts) || plain(parts[:n]) != nil {
			return errShape
		}
		parts = parts[n:]
	}
	return nil
}

// plain wants a message that has no others in it.
func plain(m []byte) error {
	if len(m) == 0 || !slices.Contains([]byte{pingMsg, indirectPingMsg, ackRespMsg, nackRespMsg, suspectMsg, aliveMsg, deadMsg}, m[0]) {
		return errShape
	}
	return nil
}

// stream reads the one message that each end of a connection sends, and returns it as it came. Memory is taken as that arrives.
func (s screen) stream(r io.Reader) ([]byte, error) {
	head := make([]byte, streamHead)
	if _, err := io.ReadFull(r, head); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(head[1:])
	if head[0] != encryptMsg || size > maxStreamBytes {
		return nil, errSeal
	}
	all := bytes.NewBuffer(head)
	if _, err := io.CopyN(all, r, int64(size)); err != nil {
		return nil, err
	}
	m, err := s.open(all.Bytes()[streamHead:], head)
	if err == nil {
		m, err = inflate(m, maxStreamBytes)
	}
	switch {
	case err != nil:
	case m[0] == pushPullMsg:
		err = nodes(m[1:])
	case m[0] != errMsg:
		err = plain(m)
	}
	if err != nil {
		return nil, err
	}
	return all.Bytes(), nil
}

// nodes looks at all that a member knows. memberlist would make room for as many as it says.
func nodes(m []byte) error {
	d := decoder(m)
	var header pushPullHeader
	if d.Decode(&header) != nil || header.Nodes > maxNodes || header.UserStateLen != 0 {
		return errShape
	}
	for range header.Nodes {
		var n pushNodeState
		if d.Decode(&n) != nil || len(n.Vsn) != versionBytes || len(n.Name)+len(n.Addr)+len(n.Meta) > 2*memberlist.MetaMaxSize {
			return errShape
		}
	}
	return nil
}

// inflate returns what is in a message that is compressed, or else itself: at least one byte, and at most so many.
func inflate(m []byte, most int) ([]byte, error) {
	if len(m) > 0 && m[0] == compressMsg {
		var compressed compress
		if decoder(m[1:]).Decode(&compressed) != nil {
			return nil, errShape
		}
		r := lzw.NewReader(bytes.NewReader(compressed.Buf), lzw.LSB, 8)
		defer r.Close()
		var err error
		if m, err = io.ReadAll(io.LimitReader(r, int64(most)+1)); err != nil {
			return nil, errShape
		}
	}
	if len(m) == 0 || len(m) > most {
		return nil, fmt.Errorf("%w: empty or larger than %d bytes", errShape, most)
	}
	return m, nil
}

// decoder reads as memberlist's does.
func decoder(m []byte) *codec.Decoder {
	return codec.NewDecoder(bytes.NewReader(m), &codec.MsgpackHandle{})
}
