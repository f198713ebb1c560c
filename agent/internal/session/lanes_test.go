package session

import (
	"context"
	"errors"
	"net"
	"testing"

	"github.com/pagurus-project/pagurus/migrate/wire"
)

func TestLaneNumbersAreChecked(t *testing.T) {
	p := newPageStream(nil, 0)
	for _, number := range []int{-1, 0, wire.MaxLanes + 1} {
		if _, err := p.lane(number, nil); err == nil {
			t.Errorf("lane %d is accepted", number)
		}
	}
	if _, err := p.Lanes(t.Context(), 1); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("waiting for a lane that the source never opens: %v", err)
	}
	p.closed = true
	if _, err := p.lane(1, nil); !errors.Is(err, net.ErrClosed) {
		t.Errorf("a lane of a closed stream: %v", err)
	}
}
