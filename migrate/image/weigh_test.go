package image

import (
	"bytes"
	"encoding/binary"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// list begins a map that has nothing but a list.
func list(name string, n int) []byte {
	return binary.BigEndian.AppendUint32(append(append([]byte{0xa1, 0x60 | byte(len(name))}, name...), 0x9a), uint32(n))
}

// Some megabytes of empty threads would be gigabytes, in lists of which none is too long.
func TestEmptyPartsAreRefused(t *testing.T) {
	const processes, threads = 8, 1 << 19
	for _, thread := range []byte{0xa0, 0xf6, 0} { // empty, null, and of another type
		process := append(list("threads", threads), bytes.Repeat([]byte{thread}, threads)...)
		if _, err := Decode(append(list("processes", processes), bytes.Repeat(process, processes)...), nil); err == nil || !strings.Contains(err.Error(), "items") {
			t.Errorf("threads of %#x: %.100v", thread, err)
		}
	}
}

// A server with 100,000 connections is not too much, and content counts for nothing.
func TestLargeImagesAreNot(t *testing.T) {
	testenv.Long(t)
	m := &Image{Processes: make([]Process, 1)}
	for i := range 100_000 {
		m.Files = append(m.Files, File{Kind: FileTCP, TCP: &tcprepair.Socket{Negotiated: tcprepair.Negotiated{MSS: 1}, Buffers: inet.Buffers{Send: 1}}})
		m.Processes[0].Descriptors = append(m.Processes[0].Descriptors, Descriptor{FD: i, File: i})
	}
	m.Processes[0].Root = strings.Repeat("\x9a", 8<<20)
	data, err := m.Encode()
	if err == nil {
		err = Weigh(data, &writtenImage{})
	}
	if err != nil {
		t.Error(err)
	}
}

func TestTooManyOptions(t *testing.T) {
	w := writtenImage{Image: &Image{Files: []File{{TCP: &tcprepair.Socket{}}}}, Options: make([]inet.Option, 1), Used: [][]byte{make([]byte, maxOptions+1)}}
	if _, err := w.image(nil); err == nil {
		t.Error("they are taken")
	}
}

// Whatever has more parts than an image may, by the decoder's count, is refused.
func FuzzWeigh(f *testing.F) {
	f.Add([]byte("\xa2\x41a\x83\x01\x19\x01\x00\xa0\x41b\x98\x01\x43\x9a\x9a\x9a"))
	f.Fuzz(func(t *testing.T, data []byte) {
		const most = 4
		var count func(v any) int
		count = func(v any) (n int) {
			switch v := v.(type) {
			case []any:
				for _, e := range v {
					n += 1 + count(e)
				}
			case map[any]any:
				n = 1
				for _, e := range v {
					n += count(e)
				}
			}
			return n
		}
		err := Weigh(data, (*[maxDecodedBytes / most]byte)(nil))
		var v any
		if decMode().Unmarshal(data, &v) == nil && len(data) > most && (count(v) > most) != (err != nil) {
			t.Errorf("%d parts: %v", count(v), err)
		}
	})
}
