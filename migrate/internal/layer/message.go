package layer

import (
	"fmt"

	"github.com/fxamacker/cbor/v2"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/fsmeta"
)

// A message is a batch of entries, each directory before its content.
type message struct {
	_       struct{} `cbor:",toarray"`
	Entries []entry
	Last    bool // of its round
}

// An entry is a file, or a piece of a regular file. Its type is that of Meta.Mode.
type entry struct {
	_      struct{} `cbor:",toarray"`
	Root   int      // index of the layer
	Path   string   // relative to the root, which is "."
	Meta   fsmeta.Meta
	Names  []string // of a directory
	Target string   // of a symbolic link; of a regular file, an earlier path to link to
	Offset int64
	Data   []byte
	End    bool // this piece ends the file
}

func (m *message) encode() ([]byte, error) {
	mode, err := cbor.EncOptions{String: cbor.StringToByteString}.EncMode() // names need not be UTF-8
	if err != nil {
		return nil, err
	}
	return mode.Marshal(m)
}

func decode(data []byte) (*message, error) {
	var m message
	mode, err := cbor.DecOptions{ByteStringToString: cbor.ByteStringToStringAllowed, MaxArrayElements: 4 * fsmeta.MaxEntries}.DecMode()
	if err == nil {
		err = image.Weigh(data, &m)
	}
	if err == nil {
		err = mode.Unmarshal(data, &m)
	}
	if err != nil {
		return nil, fmt.Errorf("decoding changes to a layer: %w", err)
	}
	return &m, nil
}
