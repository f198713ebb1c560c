package membertest

import (
	"bytes"
	"compress/lzw"
	"encoding/binary"
)

// Breaks are messages, by what they are, that memberlist alone does not survive, or only with much memory.
func (l Liar) Breaks() (datagrams, streams map[string][]byte) {
	overheard := l.Datagram(texts([]byte{pingMsg, 0x81}, "Node", "host-a/coordinator"))
	overheard[0] = 0 // takes no key; its last byte now says how much of it is padding
	const bomb = 32 << 20
	datagrams = map[string][]byte{
		"another version":      overheard,
		"a bomb":               l.Datagram(Compressed(make([]byte, bomb))),
		"a bomb among several": l.Datagram(Compound(Compressed(make([]byte, 1<<20)))),
		"compressed twice":     l.Datagram(Compressed(Compressed([]byte{pingMsg, 0x80}))),
	}
	streams = map[string][]byte{
		"nothing":             l.Stream(nil),
		"nothing, compressed": l.Stream(Compressed(nil)),
		"a bomb":              l.Stream(Compressed(make([]byte, bomb))),
		"a million nodes":     l.Stream(State(1 << 20)),
		"too few versions":    l.Stream(texts(append(State(1), 0x82), "Name", "a", "Vsn", "\x01")),
		"those, by position":  l.Stream(append(State(1), "\x97\xa1a\xc0\xc0\xa6123456\x00\x00\xa1\x01"...)),
		"a long user message": l.Stream(append(texts([]byte{userMsg, 0x81}, "UserMsgLen"), 0xcf, 0, 0, 0x10, 0, 0, 0, 0, 0)),
	}
	return datagrams, streams
}

// State begins the message of a member that knows so many.
func State(nodes uint32) []byte {
	return binary.BigEndian.AppendUint32(append(texts([]byte{pushPullMsg, 0x81}, "Nodes"), 0xce), nodes)
}

// Compound is a message with others in it.
func Compound(parts ...[]byte) []byte {
	m := []byte{compoundMsg, byte(len(parts))}
	for _, p := range parts {
		m = binary.BigEndian.AppendUint16(m, uint16(len(p)))
	}
	return append(m, bytes.Join(parts, nil)...)
}

// Compressed is a message with another in it, which has to shrink to less than 64 KiB.
func Compressed(m []byte) []byte {
	var small bytes.Buffer
	w := lzw.NewWriter(&small, lzw.LSB, 8)
	_, _ = w.Write(m) // memory does not fail
	w.Close()
	return texts([]byte{compressMsg, 0x81}, "Buf", small.String())
}
