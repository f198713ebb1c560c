package source

import (
	"context"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/wire"
)

// sendBase sends the image that preflight took, if the destination can apply patches to it.
// Otherwise the freeze sends its layout and image in full.
func (s *stream) sendBase(ctx context.Context, encoded []byte) (err error) {
	if encoded == nil || s.features.Schema != image.BaseSchema() {
		return nil
	}
	if s.base, err = image.DecodeBase(encoded); err != nil {
		return err
	}
	return s.sender.Message(ctx, wire.KindBase, encoded)
}

// encodeLayout returns the message for a round's layout.
func (s *stream) encodeLayout(l *image.Layout, last bool) (kind uint8, payload []byte, err error) {
	if last && s.base != nil {
		payload, err = s.base.DiffLayout(l)
		return wire.KindLayoutPatch, payload, err
	}
	payload, err = l.Encode()
	return wire.KindLayout, payload, err
}

// encodeImage uses up the base. With verify, the destination also gets the full image to compare.
func (s *stream) encodeImage(m *image.Image, verify bool) (state wire.State, err error) {
	if s.base != nil {
		state.Patch, err = s.base.DiffImage(m)
		s.base = nil
	}
	if err == nil && (state.Patch == nil || verify) {
		state.Image, err = m.Encode()
	}
	return state, err
}
