package inventory

import (
	"bufio"
	"errors"
	"os/exec"
	"slices"
	"testing"

	"github.com/pagurus-project/pagurus/agent/internal/workload"
	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/migrate"
)

// A drain that inspects a manager's command makes that command fail.
func TestManagersCommandsAreNotListed(t *testing.T) {
	const script = "sh -c 'echo ready; read line'; :"
	managers, err := command.New(t.Context(), "sh", "-c", script)
	if err != nil {
		t.Fatal(err)
	}
	other := exec.CommandContext(t.Context(), "sh", "-c", script)
	for _, cmd := range []*exec.Cmd{managers, other} {
		in, err1 := cmd.StdinPipe()
		out, err2 := cmd.StdoutPipe()
		if err := errors.Join(err1, err2, cmd.Start()); err != nil {
			t.Fatal(err)
		}
		defer func() { _, _ = in.Close(), cmd.Wait() }()
		if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
			t.Fatal(err)
		}
	}
	h := Host{Workloads: new(workload.Managers), Busy: func(int) string { return "" }}
	list, err := h.Processes(t.Context())
	if err != nil || len(migrate.Tree(list, other.Process.Pid)) != 2 {
		t.Errorf("an ordinary child is not listed with its own child (error: %v)", err)
	}
	if slices.ContainsFunc(list, func(p migrate.Process) bool { return p.PID == managers.Process.Pid || p.PPID == managers.Process.Pid }) {
		t.Error("a manager's command or its child is listed")
	}
}
