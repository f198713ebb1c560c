package source

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// startSleepers starts a tree of that many processes, which die with their root.
func startSleepers(t *testing.T, processes int) int {
	t.Helper()
	testenv.Tool(t, "python3")
	const program = `
for _ in range(%d):
    os.posix_spawnp("setpriv", ["setpriv", "--pdeathsig", "KILL", "sleep", "999"], {"PATH": os.defpath}, file_actions=[(os.POSIX_SPAWN_CLOSE, 3)])`
	testenv.Tool(t, "setpriv")
	return startHolder(t, fmt.Sprintf(program, processes-1), nil).Process.Pid
}

// refusedAtOnce returns the text and the hint of the only blocker, which must be found before a cgroup is planned.
func refusedAtOnce(t *testing.T, h *Host, pid int) (detail, hint string) {
	t.Helper()
	c := inspection(pid)
	c.Save = func(p Plan) error {
		if p.Group != "" || len(p.Processes) > 1 {
			t.Error("the inspection has begun to work on the tree")
		}
		return nil
	}
	in, err := h.Inspect(t.Context(), c)
	if err != nil || len(in.Blockers) != 1 {
		t.Fatalf("the inspection is %+v, %v", in, err)
	}
	return in.Blockers[0].Detail, in.Blockers[0].Hint
}

func TestTooManyProcesses(t *testing.T) {
	testenv.Long(t)
	h := newHost(t)
	if detail, _ := refusedAtOnce(t, h, startSleepers(t, image.MaxProcesses+1)); !strings.Contains(detail, "limit of 4000 processes") {
		t.Error(detail)
	}
}

func TestTooManyProcessesForAgent(t *testing.T) {
	h, pid := newHost(t), startSleepers(t, 40)
	var before unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &before); err != nil {
		t.Fatal(err)
	}
	limit := func(files uint64) {
		if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: files, Max: before.Max}); err != nil {
			t.Fatal(err)
		}
	}
	defer limit(before.Cur)
	limit(150)
	_, hint := refusedAtOnce(t, h, pid)
	var files uint64
	if _, err := fmt.Sscanf(hint, "raise the agent's open file limit (LimitNOFILE=) to %d", &files); err != nil {
		t.Fatalf("the hint is %q: %v", hint, err)
	}
	limit(files)
	if in, err := h.Inspect(t.Context(), inspection(pid)); err != nil || len(in.Blockers) > 0 {
		t.Errorf("with %d files, the inspection is %+v, %v", files, in, err)
	}
}
