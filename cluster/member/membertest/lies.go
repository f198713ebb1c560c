// Package membertest forges gossip, as anybody can who has its key. It makes messages, and never sends one. Any goroutine may call it.
//
// Each lie has the highest incarnation that there is, so memberlist takes no word of its victim against it.
package membertest

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"fmt"
	"net/netip"

	"github.com/pagurus-project/pagurus/trust"
)

// Kinds of messages, and the version of their encryption (memberlist, net.go and security.go).
const (
	pingMsg     = 0
	aliveMsg    = 4
	deadMsg     = 5
	pushPullMsg = 6
	compoundMsg = 7
	userMsg     = 8
	compressMsg = 9
	encryptMsg  = 10
	encryption  = 1
)

// A Liar has the key of gossip.
type Liar struct {
	Key    []byte
	Behind byte // the highest incarnation
}

// Elsewhere says of a member, which gossips at an address, that all it serves is at another one, and that its disk is full.
func (l Liar) Elsewhere(id trust.Identity, gossip netip.AddrPort, at string) []byte {
	meta := fmt.Sprintf(`{"n":%q,"r":%q,"g":%q,"h":%[3]q,"f":%[3]q,"d":true}`, id.Name, id.Role, at)
	m := texts(l.about(aliveMsg, id, 4), "Addr", string(gossip.Addr().AsSlice()), "Meta", meta, "Vsn", "\x01\x05\x02\x00\x00\x00", "Port")
	return l.Datagram(binary.BigEndian.AppendUint16(append(m, 0xcd), gossip.Port()))
}

// Dead says of a member that it does not answer.
func (l Liar) Dead(id trust.Identity) []byte {
	return l.Datagram(texts(l.about(deadMsg, id, 1), "From", "somebody"))
}

// about begins a message, a map of MessagePack that is to get so many more fields.
func (l Liar) about(kind byte, id trust.Identity, more byte) []byte {
	m := texts([]byte{kind, 0x80 | (2 + more)}, "Node", id.Name+"/"+string(id.Role), "Incarnation")
	return append(m, 0xce, 0xff, 0xff, 0xff, 0xff-l.Behind)
}

func texts(m []byte, all ...string) []byte {
	for _, text := range all {
		m = append(binary.BigEndian.AppendUint16(append(m, 0xda), uint16(len(text))), text...)
	}
	return m
}

// Datagram encrypts a message for UDP.
func (l Liar) Datagram(m []byte) []byte { return l.seal(m, nil) }

// Stream does that for TCP.
func (l Liar) Stream(m []byte) []byte {
	const overhead = 1 + 12 + 16 // version, nonce, tag
	head := binary.BigEndian.AppendUint32([]byte{encryptMsg}, uint32(len(m)+overhead))
	return append(head, l.seal(m, head)...)
}

func (l Liar) seal(m, head []byte) []byte {
	block, err := aes.NewCipher(l.Key)
	if err != nil {
		panic(err)
	}
	gcm, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		panic(err)
	}
	return gcm.Seal([]byte{encryption}, nil, m, head)
}
