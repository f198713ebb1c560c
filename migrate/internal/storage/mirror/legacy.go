package mirror

import (
	"fmt"

	"github.com/fxamacker/cbor/v2"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
)

// The second release describes layers by path and with whole files. An inventory's outline always has
// that format, because it is made before the destination is known. Rounds have it only with such a peer.

// A legacyMessage is a batch of entries, each directory before its content.
type legacyMessage struct {
	_       struct{} `cbor:",toarray"`
	Entries []legacyEntry
	Last    bool // of its round
}

// A legacyEntry is a file, or a piece of a regular file. Its type is that of Meta.Mode.
type legacyEntry struct {
	_      struct{} `cbor:",toarray"`
	Root   int      // index in image.Workload.Layers
	Path   string   // relative to the root, which is "."
	Meta   fsmeta.Meta
	Names  []string // of a directory; other entries are deleted
	Target string   // of a symbolic link; of a regular file, an earlier path to link to
	Offset int64
	Data   []byte
	End    bool // this piece ends the file
}

func (m *legacyMessage) encode() ([]byte, error) {
	mode, err := encMode()
	if err != nil {
		return nil, err
	}
	return mode.Marshal(m)
}

func decodeLegacy(data []byte) (*legacyMessage, error) {
	var m legacyMessage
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
