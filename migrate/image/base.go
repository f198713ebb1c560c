package image

import (
	"errors"
	"fmt"
	"sync"

	"github.com/pagurus-project/pagurus/migrate/internal/format/delta"
)

// A Base is an earlier image that both hosts hold, so that the freeze transfers
// only what has changed since. It serves for one layout and one image.
// Its encodings are for hosts with the same [BaseSchema], and are never stored.
type Base struct{ parts baseParts }

type baseParts struct {
	Layout *Layout
	Image  *writtenImage
}

var baseSchema = sync.OnceValue(delta.Schema[baseParts])

// BaseSchema identifies this build's encoding of a [Base]. It is never 0.
func BaseSchema() uint64 { return baseSchema() }

// EncodeBase encodes the image for [DecodeBase], which both hosts call.
func (m *Image) EncodeBase() ([]byte, error) {
	return delta.Diff(&baseParts{}, &baseParts{m.Layout(0), m.written()})
}

// DecodeBase decodes untrusted data. The content is validated when it is patched.
func DecodeBase(data []byte) (*Base, error) {
	var b Base
	if err := delta.Apply(&b.parts, data, maxDecodedBytes); err != nil {
		return nil, fmt.Errorf("decoding the base image: %w", err)
	}
	return &b, nil
}

// DiffLayout encodes a layout for [Base.PatchLayout].
func (b *Base) DiffLayout(l *Layout) ([]byte, error) { return delta.Diff(&b.parts.Layout, &l) }

// DiffImage encodes an image for [Base.PatchImage].
func (b *Base) DiffImage(m *Image) ([]byte, error) {
	m.Version = Version
	return delta.Diff(&b.parts.Image, new(m.written()))
}

var errNoBase = errors.New("there is no base image, or it was already used")

// PatchLayout is [DecodeLayout] for the result of [Base.DiffLayout].
func (b *Base) PatchLayout(patch []byte) (*Layout, error) {
	l, err := consume(&b.parts.Layout, patch)
	if err == nil {
		err = l.Validate()
	}
	if err != nil {
		return nil, fmt.Errorf("decoding a layout: %w", err)
	}
	return l, nil
}

// PatchImage is [Decode] for the result of [Base.DiffImage].
func (b *Base) PatchImage(patch []byte, early *Early) (*Image, error) {
	w, err := consume(&b.parts.Image, patch)
	if err == nil && w.Image == nil {
		err = delta.ErrInvalid
	}
	if err != nil {
		return nil, fmt.Errorf("decoding an image: %w", err)
	}
	return w.validated(early)
}

// consume takes a part out of the base and patches it in place.
func consume[T any](part **T, patch []byte) (*T, error) {
	v := *part
	if *part = nil; v == nil {
		return nil, errNoBase
	}
	if err := delta.Apply(&v, patch, maxDecodedBytes); err != nil || v == nil {
		return nil, delta.ErrInvalid
	}
	return v, nil
}
