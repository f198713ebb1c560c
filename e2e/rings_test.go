package e2e

import (
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// TestRingsUndisturbed checks that a rehearsal and a checkpoint leave the rings of
// testdata/kinds/rings.c as they were, and that the checkpoint restores them.
func TestRingsUndisturbed(t *testing.T) {
	testenv.Long(t)
	need(t, "cc")
	program := filepath.Join(bed.Bin, "rings")
	if out, err := exec.Command("cc", "-pthread", "-o", program, "testdata/kinds/main.c", "testdata/kinds/rings.c").CombinedOutput(); err != nil {
		t.Fatalf("compiling: %v\n%s", err, out)
	}
	ctx := limit(t, 5*time.Minute)
	t.Run("rehearsal", func(t *testing.T) {
		p := start(ctx, t, "host-a", program, "$ASK", "rings.c")
		moved(ctx, t, p, "host-b", "--rehearse")
		content(ctx, t, p)
	})
	t.Run("checkpoint", func(t *testing.T) {
		k := &keeping{t, ctx, start(ctx, t, "host-a", program, "$ASK", "uring_veteran", "uring_deferred", "uring_sqpoll_poll")}
		k.keep()
		content(ctx, t, k.process)
		file, _ := k.keep("--stop")
		k.restore(file, "host-b")
		content(ctx, t, k.process)
	})
}
