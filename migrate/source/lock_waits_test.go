package source

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// A process that waits for a lock of the tree blocks migration, unless it migrates too.
func TestOutsiderWaitsForLock(t *testing.T) {
	h := newHost(t)
	for name, c := range map[string]struct{ number, args string }{
		"flock":  {"73", `f, 2`},
		"record": {"72", `f, 7, pack("hhqqi4x", 1, 0, 0, 9, 0)`},
	} {
		t.Run(name, func(t *testing.T) {
			holder, waiter := startScripted(t), startScripted(t)
			open := fmt.Sprintf(`NR, f = %s, os.open("%s/file", os.O_RDWR | os.O_CREAT); `, c.number, holder.dir)
			holder.run(open + "call(" + c.args + ")")
			waiter.run(open + "block(" + c.args + ")")
			waiter.await("the wait", func() bool {
				waits, _ := procfs.LockWaits()
				return slices.ContainsFunc(waits, func(w procfs.LockWait) bool { return w.PID == waiter.pid })
			})
			for _, with := range [][]int{nil, {waiter.pid}} {
				in, err := h.Inspect(t.Context(), Config{
					Migration: testName(t), PID: holder.pid, Options: migrate.Options{Stdio: migrate.StdioDetach, With: with}, Save: func(Plan) error { return nil },
				})
				holder.must(err)
				if blocked := strings.Contains(fmt.Sprint(in.Blockers), fmt.Sprintf("process %d waits for the lock", waiter.pid)); blocked != (with == nil) || in.Inventory == nil {
					t.Errorf("with %v: %v", with, in.Blockers)
				}
			}
		})
	}
}
