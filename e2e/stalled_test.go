package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
)

// TestStalledReaders migrates connections again and again while their windows are closed in both directions.
func TestStalledReaders(t *testing.T) {
	need(t, "python3")
	for _, c := range []struct {
		name, address string
		roles         []string // on host-a, and on the client
	}{
		{"loopback", "127.0.0.1", []string{"both"}},
		{"service address", alongFault.Addr().String(), []string{"listen", "connect"}},
		{"forwarded", host(t, "client").Address().String(), []string{"connect", "listen"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.name != "loopback" {
				testenv.Long(t)
			}
			ctx, dir := limit(t, 3*time.Minute), t.TempDir()
			if c.address == alongFault.Addr().String() {
				addAddress(ctx, t, alongFault, "host-a")
			}
			var ends [2]*testbed.Process
			endBoth(ctx, t, &ends)
			for _, role := range []string{"both", "listen", "connect"} {
				if i := slices.Index(c.roles, role); i >= 0 {
					p, err := bed.Start(ctx, []string{"host-a", "client"}[i], "python3", script(t, "stalled.py"), role, c.address, "7420", dir, "$ASK")
					if err != nil {
						t.Fatal(err)
					}
					ends[i] = p
				}
			}
			for i := range testenv.Size(2, 8) {
				moved(ctx, t, ends[0], []string{"host-b", "host-a"}[i%2])
			}
			if err := os.WriteFile(filepath.Join(dir, "read"), nil, 0o600); err != nil {
				t.Fatal(err)
			}
			for _, p := range ends[:len(c.roles)] {
				intact := func() bool { return strings.HasSuffix(p.Output(), "intact\n") }
				err := testbed.Await(ctx, "the streams to be read", func() (bool, error) { return intact() || !p.Alive(), nil })
				if !intact() {
					t.Fatalf("on %s: %v: %s", p.Host, err, p.Output())
				}
			}
		})
	}
}
