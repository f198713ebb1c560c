package e2e

import (
	"errors"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// TestIdleConnectionsWake has clients pause for just longer than it takes to count as idle. So at any time many are
// connected on the destination ahead of the freeze, and most of those speak again before it.
func TestIdleConnectionsWake(t *testing.T) {
	const clients, pause = 300, 240 * time.Millisecond
	p := netip.MustParsePrefix("10.77.0.104/24")
	at := netip.AddrPortFrom(p.Addr(), 7342)
	ctx := limit(t, 3*time.Minute)
	awaitAnswers(t)
	addAddress(ctx, t, p, "host-a")
	server := start(ctx, t, "host-a", "$BIN/workload", "memory", "-size", "16MiB", "-echo", at.String(), "-ask", "$ASK")
	all := dialAll(ctx, t, at, clients)

	over, errs := make(chan struct{}), make([]error, len(all))
	var asking sync.WaitGroup
	for i, c := range all {
		asking.Go(func() {
			for wait := pause * time.Duration(i) / clients; errs[i] == nil; wait = pause {
				select {
				case <-over:
					errs[i] = c.Ask()
					return
				case <-time.After(wait):
					errs[i] = c.Ask()
				}
			}
		})
	}
	stop := sync.OnceFunc(func() { close(over); asking.Wait() })
	defer stop()
	for i := range testenv.Size(2, 6) {
		moved(ctx, t, server, []string{"host-b", "host-a"}[i%2])
	}
	stop()
	if err := errors.Join(errors.Join(errs...), all.End()); err != nil {
		t.Error(err)
	}
}
