package systemd

import (
	"context"
	"errors"
	"path/filepath"
	"strings"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/command/commandtest"
	sd "github.com/pagurus-project/pagurus/internal/systemd"
)

func TestMainPIDsOfSlowSystemd(t *testing.T) {
	commandtest.Fake(t, map[string]string{"systemctl": `sleep 2; printf 'MainPID=7\nId=a.service\n\nMainPID=0\nId=b.service\n'`})
	got, err := MainPIDs(t.Context(), "a.service", "b.service")
	if diff := gocmp.Diff(map[string]int{"a.service": 7, "b.service": 0}, got); err != nil || diff != "" {
		t.Errorf("%v\n%s", err, diff)
	}
}

func TestFailedSystemdQueriesAreErrors(t *testing.T) {
	for name, c := range map[string]struct{ script, want string }{
		"failure":   {"echo 'Failed to connect to bus' >&2; exit 1", "Failed to connect to bus"},
		"no output": {":", "did not report"},
		"garbage":   {"echo MainPID=x", "did not report"},
	} {
		t.Run(name, func(t *testing.T) {
			commandtest.Fake(t, map[string]string{"systemctl": c.script})
			_, err1 := MainPIDs(t.Context(), "a.service")
			_, err2 := MainPID(t.Context(), "a.service")
			_, err3 := show(t.Context(), "a.service")
			for _, err := range []error{err1, err2, err3} {
				if err == nil || !strings.Contains(err.Error(), c.want) {
					t.Errorf("got %v, want %q", err, c.want)
				}
			}
		})
	}
}

func TestHangingProgramReportsTheCause(t *testing.T) {
	commandtest.Fake(t, map[string]string{"systemctl": `: >"$0.started"; exec sleep 1000`})
	ctx, cancel := context.WithCancelCause(t.Context())
	timeout := errors.New("timed out")
	started := filepath.Join(sd.RunDir, "systemctl.started")
	go func() {
		_ = command.Await(ctx, "systemctl", func() (bool, error) { return command.Exists(started), nil })
		cancel(timeout)
	}()
	if _, err := MainPIDs(ctx, "a.service"); !errors.Is(err, timeout) {
		t.Errorf("got %v, want the timeout", err)
	}
}
