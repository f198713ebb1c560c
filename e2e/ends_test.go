package e2e

import (
	"encoding/binary"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// Control bits of a segment (RFC 9293, 3.1).
const (
	flagFIN = 1 << iota
	flagSYN
	flagRST
	_
	flagACK
)

// ends are the FINs that a tap has seen, by source and destination port. Who closes last keeps no TIME-WAIT, and answers a
// duplicate acknowledgement with a reset (RFC 9293, 3.10.7.1), whether or not it has ever been moved.
type ends map[[4]byte]fin

type fin struct {
	next         uint32 // the sequence number behind it
	acknowledged bool
}

// directions are the ports of a segment and of its answer.
func directions(tcp []byte) (forth, back [4]byte) {
	return [4]byte(tcp), [4]byte{tcp[2], tcp[3], tcp[0], tcp[1]}
}

func (e ends) note(tcp []byte, payload int) {
	forth, back := directions(tcp)
	flags := tcp[13]
	if flags&flagSYN != 0 { // the ports are used anew
		delete(e, forth)
		delete(e, back)
	}
	if _, seen := e[forth]; !seen && flags&flagFIN != 0 {
		e[forth] = fin{next: binary.BigEndian.Uint32(tcp[4:]) + uint32(payload) + 1}
	}
	if f, seen := e[back]; seen && flags&(flagACK|flagRST) == flagACK && binary.BigEndian.Uint32(tcp[8:]) == f.next {
		e[back] = fin{f.next, true}
	}
}

// closed reports whether both sides of a segment's connection have said all, and have heard that it has arrived.
func (e ends) closed(tcp []byte) bool {
	forth, back := directions(tcp)
	return e[forth].acknowledged && e[back].acknowledged
}

// TestEnds: a reset counts until the last FIN is acknowledged, and again when the ports are used anew.
func TestEnds(t *testing.T) {
	testenv.Long(t)
	const client, server = 0x1111_2222, 0x2222_1111
	e := ends{}
	for i, s := range []struct {
		ports, seq, ack uint32
		flags           byte
		payload         int
		closed          bool
	}{
		{client, 100, 500, flagACK | flagFIN, 10, false},
		{server, 500, 111, flagACK | flagFIN, 20, false},
		{client, 111, 520, flagACK, 0, false},
		{client, 111, 521, flagACK | flagRST, 0, false},
		{client, 111, 521, flagACK, 0, true},
		{server, 500, 111, flagACK | flagFIN, 20, true},
		{client, 900, 0, flagSYN, 0, false},
	} {
		var tcp []byte
		for _, word := range []uint32{s.ports, s.seq, s.ack, uint32(s.flags) << 16} {
			tcp = binary.BigEndian.AppendUint32(tcp, word)
		}
		if e.note(tcp, s.payload); e.closed(tcp) != s.closed {
			t.Errorf("after segment %d: closed is %v", i, !s.closed)
		}
	}
}
