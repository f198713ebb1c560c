package wire

import (
	"fmt"

	"github.com/fxamacker/cbor/v2"
)

// Carrying is the reply whose Storage says what is to be carried.
const Carrying ReplyKind = "carrying"

// Storage is the destination's part of the negotiation about local data. Paths
// are bytes, as they need not be UTF-8.
type Storage struct {
	// Probes, in Welcome, are files that the destination has just created.
	Probes [][]byte `cbor:"probes,omitempty"`
	// Directories are those of the migration's options that the hosts do not share.
	Directories [][]byte `cbor:"directories,omitempty"`
	// Logs are append-only files to carry even without the option.
	Logs [][]byte `cbor:"logs,omitempty"`
	// Reuse says that the destination has older copies of some files.
	Reuse bool `cbor:"reuse,omitempty"`
}

// A ProbeResult says whether the source sees one of the probes.
type ProbeResult struct {
	Seen   bool   `cbor:"seen"`
	Device uint64 `cbor:"device"` // of its directory; 0: the source could not look
}

// EncodeProbeResults encodes a message of KindStorage.
func EncodeProbeResults(results []ProbeResult) ([]byte, error) { return cbor.Marshal(results) }

// DecodeProbeResults decodes a message of KindStorage.
func DecodeProbeResults(data []byte) (results []ProbeResult, err error) {
	if err := decode(data, &results); err != nil {
		return nil, fmt.Errorf("decoding the results of storage probes: %w", err)
	}
	return results, nil
}
