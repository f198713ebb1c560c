package wire

import (
	"fmt"

	"github.com/fxamacker/cbor/v2"
)

// A Database is a file whose device and inode numbers SQLite has stored in a process's memory.
type Database struct {
	Process int    `cbor:"process"` // its index in the final image
	FD      int    `cbor:"fd"`
	Path    []byte `cbor:"path"`
	Device  uint64 `cbor:"device"`
	Inode   uint64 `cbor:"inode"`
	// Record is the address of the numbers, unless Problem says why they must not change.
	Record  uint64 `cbor:"record,omitempty"`
	Problem string `cbor:"problem,omitempty"`
	// Dovecot says that the file is a transaction log of that program, and not a database of SQLite.
	Dovecot bool `cbor:"dovecot,omitempty"`
}

// EncodeDatabases encodes a message of KindDatabases.
func EncodeDatabases(all []Database) ([]byte, error) { return cbor.Marshal(all) }

// DecodeDatabases decodes a message of KindDatabases.
func DecodeDatabases(data []byte) (all []Database, err error) {
	if err := decode(data, &all); err != nil {
		return nil, fmt.Errorf("decoding the list of SQLite databases: %w", err)
	}
	return all, nil
}
