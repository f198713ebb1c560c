package kind

import (
	"bytes"
	"encoding/binary"
	"testing"
)

// Notes may say anything of their lengths.
func FuzzBuildIDIn(f *testing.F) {
	note := append(binary.LittleEndian.AppendUint32(nil, 4), 3, 0, 0, 0, 3, 0, 0, 0, 'G', 'N', 'U', 0, 1, 2, 3, 0)
	if id := buildIDIn(note); !bytes.Equal(id, []byte{1, 2, 3}) {
		f.Fatalf("%x in %x", id, note)
	}
	f.Add(note)
	f.Add(append([]byte{2, 0, 0, 0, 1, 0, 0, 0, 9, 0, 0, 0, 'X', 0, 0, 0, 5, 0, 0, 0}, note...))
	f.Add(bytes.Repeat([]byte{0xff}, 16))
	f.Fuzz(func(t *testing.T, notes []byte) {
		if id := buildIDIn(notes); len(id) > 0 && !bytes.Contains(notes, id) {
			t.Errorf("%x in %x", id, notes)
		}
	})
}
