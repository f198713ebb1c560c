package target

import (
	"fmt"
	"os"
	"os/exec"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate/freezer"
)

func TestKillLeavesTheManagersCgroup(t *testing.T) {
	testenv.Root(t)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	root, err := freezer.Mount()
	must(err)
	own, err := freezer.Of(root, os.Getpid())
	must(err)
	group := own.Child(fmt.Sprint("pagurus-test-manager-", os.Getpid()))
	must(group.Make())
	cmd := exec.CommandContext(t.Context(), "sleep", "1000")
	t.Cleanup(func() { _ = cmd.Wait(); _ = os.Remove(group.Dir()) })
	must(cmd.Start())
	must(group.Add(cmd.Process.Pid))
	must(group.Freeze(t.Context()))

	s := Shell{reservation: &reservation{group: freezer.Set{Group: group}, plan: Plan{Member: cmd.Process.Pid}}}
	must(s.kill(t.Context()))
	if frozen, err := group.Frozen(); err != nil || frozen {
		t.Errorf("frozen: %v, %v", frozen, err)
	}
	must(os.Remove(group.Dir())) // fails unless it exists and is empty
	must(s.kill(t.Context()))
}
