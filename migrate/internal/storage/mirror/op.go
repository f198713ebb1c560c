package mirror

import (
	"fmt"
	"sync"

	"github.com/fxamacker/cbor/v2"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/extent"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
	"github.com/pagurus-project/pagurus/pageserver"
)

// firstNode is the number of the first node. A node's number is its space in the page stream.
const firstNode pageserver.SpaceID = 1 << 30

// Owns reports whether a space of the page stream is a mirrored file.
func Owns(space pageserver.SpaceID) bool { return space >= firstNode }

type opKind uint8

// Each operation applies to Node and uses the fields named here.
const (
	opRoot     opKind = iota + 1 // Name: the path of a carried directory
	opCreate                     // Value: file type; Parent, Name; Data: link target. Without Parent, Name is a path.
	opLink                       // Parent, Name
	opUnlink                     // Parent, Name; the node remains until opFree
	opFree                       // no fields
	opBind                       // Value: the space of the image's object for this file
	opMeta                       // Meta, applied at the end of the round
	opResize                     // Value: size
	opPunch                      // Value: offset; Length
	opAllocate                   // Value: offset; Length
	opReuse                      // Value: offset; Length; Data: SHA-256. Answered with whether the old copy had the block.
	opLayer                      // Name: the path of a layer
	opPrune                      // Data: the names to keep in a directory of a layer besides those of the model, joined by "/"
)

type op struct {
	_             struct{} `cbor:",toarray"`
	Kind          opKind
	Node, Parent  pageserver.SpaceID
	Name, Data    string
	Value, Length uint64
	Meta          *fsmeta.Meta
}

const (
	batchOps   = 4096 // in one message
	batchBytes = 8 << 20
	blockBytes = 16 * extent.PageSize // of opReuse, at most
)

// Names need not be UTF-8, so strings are encoded as byte strings.
var (
	encMode = sync.OnceValues(cbor.EncOptions{String: cbor.StringToByteString}.EncMode)
	decMode = sync.OnceValues(cbor.DecOptions{ByteStringToString: cbor.ByteStringToStringAllowed}.DecMode)
)

func encodeOps(ops []op) ([]byte, error) {
	mode, err := encMode()
	if err != nil {
		return nil, err
	}
	return mode.Marshal(ops)
}

func decodeOps(data []byte) (ops []op, err error) {
	mode, err := decMode()
	if err == nil {
		err = image.Weigh(data, &ops)
	}
	if err == nil {
		err = mode.Unmarshal(data, &ops)
	}
	if err != nil {
		return nil, fmt.Errorf("decoding file operations: %w", err)
	}
	return ops, nil
}

func bytesOf(r pageserver.Range) extent.Range {
	return extent.Range{Start: uint64(r.First) * extent.PageSize, End: (uint64(r.First) + r.Pages) * extent.PageSize}
}
