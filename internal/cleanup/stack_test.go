package cleanup

import (
	"errors"
	"io"
	"testing"
)

func TestStack(t *testing.T) {
	var s Stack
	var order string
	s.Push("a", func() error { order += "a"; return nil })
	s.Push("b", func() error { order += "b"; return io.EOF })
	if err := s.Close(); !errors.Is(err, io.EOF) || err.Error() != "closing b: EOF" {
		t.Errorf("first Close: %v", err)
	}
	if err := s.Close(); err != nil || order != "ba" {
		t.Errorf("second Close: %v; order %q, want ba", err, order)
	}
}
