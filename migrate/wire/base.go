package wire

import (
	"errors"
	"fmt"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/format/delta"
)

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
