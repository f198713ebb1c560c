package image

import (
	"errors"
	"fmt"
	"sync"

	"github.com/fxamacker/cbor/v2"
)

// Bounds on what is decoded. A tree that exceeds them cannot be moved.
const (
	maxElements = 1 << 22 // of any list
	maxNesting  = 16
	maxOptions  = 1 << 24 // of sockets, of which those count once that have the same
)

var encMode = sync.OnceValue(func() cbor.EncMode {
	options := cbor.CoreDetEncOptions()
	options.String = cbor.StringToByteString // names of files need not be UTF-8
	mode, err := options.EncMode()
	if err != nil {
		panic(err) // the options are constants
	}
	return mode
})

var decMode = sync.OnceValue(func() cbor.DecMode {
	mode, err := cbor.DecOptions{
		DupMapKey:          cbor.DupMapKeyEnforcedAPF,
		MaxNestedLevels:    maxNesting,
		MaxArrayElements:   maxElements,
		MaxMapPairs:        64,
		IndefLength:        cbor.IndefLengthForbidden,
		TagsMd:             cbor.TagsForbidden,
		ExtraReturnErrors:  cbor.ExtraDecErrorUnknownField,
		ByteStringToString: cbor.ByteStringToStringAllowed,
	}.DecMode()
	if err != nil {
		panic(err) // the options are constants
	}
	return mode
})

// Encode writes the image down.
func (m *Image) Encode() ([]byte, error) {
	m.Version = Version
	return encode(m.written())
}

// Decode reads an image that may come from anybody and checks it. Early is what came before it; nil: nothing did.
// Of one of another release, with another version or fields that this one does not know, the error is [errors.ErrUnsupported].
func Decode(data []byte, early *Early) (*Image, error) {
	w := writtenImage{Image: &Image{}}
	if err := decode(data, &w); err != nil {
		return nil, fmt.Errorf("decoding an image: %w", err)
	}
	return w.validated(early)
}

func (w *writtenImage) validated(early *Early) (*Image, error) {
	m, err := w.image(early)
	if err == nil {
		err = m.Validate()
	}
	if err != nil {
		return nil, fmt.Errorf("decoding an image: %w", err)
	}
	return m, nil
}

// Encode writes the layout down.
func (l *Layout) Encode() ([]byte, error) { return encode(l) }

// DecodeLayout reads a layout that may come from anybody and checks it.
func DecodeLayout(data []byte) (*Layout, error) {
	var l Layout
	if err := decode(data, &l); err != nil {
		return nil, fmt.Errorf("decoding a layout: %w", err)
	}
	if err := l.Validate(); err != nil {
		return nil, fmt.Errorf("decoding a layout: %w", err)
	}
	return &l, nil
}

func encode(v any) ([]byte, error) { return encMode().Marshal(v) }

func decode(data []byte, v any) error {
	if err := Weigh(data, v); err != nil {
		return err
	}
	err := decMode().Unmarshal(data, v)
	if _, ok := errors.AsType[*cbor.UnknownFieldError](err); ok {
		return fmt.Errorf("it was written by another release (%w): %w", err, errors.ErrUnsupported)
	}
	return err
}
