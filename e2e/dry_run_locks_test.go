package e2e

import (
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// A dry run releases locks and leases on the source, and must give them back as they were.
func TestDryRunKeepsLockOwners(t *testing.T) {
	testenv.Long(t)
	program, _ := compileKinds(t)
	ctx := limit(t, testenv.Timeout)
	p := start(ctx, t, "host-a", program, "$ASK", "flock_owner", "flock_of_child", "leases.c")
	if r, err := bed.Move(ctx, p, "host-b", "--rehearse"); err != nil || r.State != migrate.StateRehearsed || r.Reason != "" {
		t.Fatalf("dry run: %v, %s, %q, %s", err, r.State, r.Reason, r.Stderr)
	}
	content(ctx, t, p)
}
