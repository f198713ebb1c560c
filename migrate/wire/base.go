package wire

import (
	"errors"
	"fmt"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/format/delta"
)

// Messages between hosts that have the same [image.BaseSchema].
const (
	KindBase        uint8 = 32 // image.Base, once, before the first round
	KindLayoutPatch uint8 = 33 // replaces the final round's KindLayout
	KindStateAhead  uint8 = 37 // replaces KindState, and precedes the final round's pages
	KindPagesEnd    uint8 = 38 // empty: follows those pages
)

// AskBase is the round of a barrier that asks for the destination's [image.BaseSchema].
// Earlier releases answer it like any other barrier.
const AskBase = AskCompare - 1

// DecodePatchedState is [DecodeState] for a destination that holds a base.
func DecodePatchedState(data []byte, early *image.Early, base *image.Base) (*image.Image, *Verify, error) {
	var s State
	err := decode(data, &s)
	if err == nil && s.Verify != nil {
		err = s.Verify.validate()
	}
	if err != nil {
		return nil, nil, fmt.Errorf("decoding the process state: %w", err)
	}
	m, err := s.image(early, base)
	if err != nil {
		return nil, nil, err
	}
	return m, s.Verify, nil
}

func (s *State) image(early *image.Early, base *image.Base) (*image.Image, error) {
	if s.Patch == nil {
		return image.Decode(s.Image, early)
	}
	patched, err := base.PatchImage(s.Patch, early)
	if err != nil || s.Image == nil {
		return patched, err
	}
	full, err := image.Decode(s.Image, early)
	if err == nil && !delta.Equal(patched, full) {
		err = errors.New("verifying kernel state: the incremental image differs from the full one")
	}
	return patched, err
}
