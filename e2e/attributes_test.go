package e2e

import (
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// TestAttributes moves programs that have settings of one kind, and that compare them after each move.
func TestAttributes(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	for _, kind := range []string{"settings", "policies", "segments", "keys", "memory"} {
		t.Run(kind, func(t *testing.T) {
			ctx := limit(t, 2*time.Minute)
			p := start(ctx, t, "host-a", "python3", script(t, "attributes.py"), "$ASK", kind)
			tour(ctx, t, p, func() { content(ctx, t, p) })
		})
	}
}
