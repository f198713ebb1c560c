package e2e

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/internal/browsertest"
	"github.com/pagurus-project/pagurus/internal/testenv"
)

// TestDashboard checks, cancels, moves and drains in Chromium, through "migratectl ui".
func TestDashboard(t *testing.T) {
	testenv.Long(t)
	ctx := limit(t, 5*time.Minute)
	anotherLab(ctx, t)
	movable, err := bed.Start(ctx, "host-a", "$BIN/workload", "memory", "-size", "64MiB", "-threads", "1", "-rate", "2000", "-ask", "$ASK")
	if err != nil {
		t.Fatal(err)
	}
	blocked, err := bed.Start(ctx, "host-a", "unshare", "--net", "$BIN/workload", "memory", "-size", "4MiB", "-threads", "1", "-rate", "100", "-ask", "$ASK")
	if err != nil {
		t.Fatal(err)
	}
	browsertest.Run(t, "operator.test.js", startUI(t), "READ_ONLY_URL="+startUI(t, "--read-only"),
		fmt.Sprint("MOVABLE_PID=", movable.PID), fmt.Sprint("BLOCKED_PID=", blocked.PID))
	movable.Host = "host-c"
	alone(t, movable)
	content(ctx, t, movable)
}

// startUI runs "migratectl ui" until the test ends and returns the sign-in URL.
func startUI(t *testing.T, flags ...string) string {
	t.Helper()
	cmd := bed.Command(context.WithoutCancel(t.Context()), append([]string{"ui"}, flags...)...)
	cmd.Stderr = t.Output()
	stdout, err := cmd.StdoutPipe()
	if err := errors.Join(err, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(cmd.Process.Signal(os.Interrupt), cmd.Wait()); err != nil {
			t.Errorf("stopping migratectl ui: %v", err)
		}
	})
	url, err := bufio.NewReader(stdout).ReadString('\n')
	if err != nil {
		t.Fatalf("reading the sign-in URL: %v", err)
	}
	return strings.TrimSpace(url)
}
