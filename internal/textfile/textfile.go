package textfile

import (
	"bytes"
	"encoding/binary"
	"os"
	"slices"
	"unicode/utf16"
)

// Read returns the content of a file as [Decode] does.
func Read(path string) ([]byte, error) {
	content, err := os.ReadFile(path)
	return Decode(content), err
}

// Decode returns text as UTF-8 without byte-order marks. Concatenated files can
// have several. UTF-16 is recognized by its mark.
func Decode(content []byte) []byte {
	for _, order := range []binary.ByteOrder{binary.LittleEndian, binary.BigEndian} {
		if len(content) < 2 || len(content)%2 != 0 || order.Uint16(content) != 0xfeff {
			continue
		}
		var units []uint16
		for pair := range slices.Chunk(content, 2) {
			units = append(units, order.Uint16(pair))
		}
		content = []byte(string(utf16.Decode(units)))
	}
	return bytes.ReplaceAll(content, []byte("\ufeff"), nil)
}
