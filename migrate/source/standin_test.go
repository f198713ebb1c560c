package source

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/stdio"
)

// idleRelays prepare everything, and carry nothing.
type idleRelays struct{}

var _ kind.Relays = idleRelays{}

func (idleRelays) Here() image.Relay                             { return image.Relay{} }
func (idleRelays) Holds(int) bool                                { return false }
func (idleRelays) To(uint64) *image.Relay                        { return nil }
func (idleRelays) Suspend(string, uint64) (*image.Relay, error)  { return nil, nil }
func (idleRelays) SuspendLife(string, int) (*image.Relay, error) { return nil, nil }
func (idleRelays) LifeOf(int) *image.Relay                       { return nil }
func (idleRelays) Abort(string)                                  {}
func (idleRelays) LeaveLife(string, int) (*image.Relay, error)   { return &image.Relay{Input: true}, nil }

func (idleRelays) Leave(_ string, _, _ int, input bool) (*image.Relay, error) {
	return &image.Relay{Input: input}, nil
}

// TestStandInStays: who stands in for a process that has moved outlives whatever is done once more about its copy, by this agent
// or the next one. That process would end with him.
func TestStandInStays(t *testing.T) {
	h := newHost(t)
	cmd := startHolder(t, "", func(t *testing.T, c *exec.Cmd) {
		if _, err := c.StdinPipe(); err != nil { // whose other end is ours
			t.Fatal(err)
		}
	})
	plan := filepath.Join(t.TempDir(), "plan")
	save := func(p Plan) error { return savePlan(plan, p) }
	m, err := h.Start(t.Context(), Config{
		Migration: testName(t), PID: cmd.Process.Pid, Relays: idleRelays{}, Save: save,
		Options: migrate.Options{Stdio: migrate.StdioRelay},
	})
	if err == nil {
		err = m.Run(t.Context(), newReplica().connect(t), &recorder{})
	}
	if err != nil {
		t.Fatal(err)
	}
	stays := func(when string) {
		t.Helper()
		if stat, err := (procfs.Process{PID: cmd.Process.Pid}).Stat(); err != nil || stat.Exiting() || stat.Command != stdio.StandInName {
			t.Errorf("%s: %+v, %v", when, stat, err)
		}
	}
	below := m.tree.group.Child("below")
	if err := below.Make(); err != nil {
		t.Fatal(err)
	}
	if _, err := m.Dispose(t.Context()); err == nil {
		t.Error("a group that cannot be removed is no error")
	}
	stays("after an error")
	if err := os.Remove(below.Dir()); err != nil {
		t.Error(err)
	}
	if _, err := m.Dispose(t.Context()); err != nil {
		t.Error(err)
	}
	stays("after another try")
	p, found, err := loadPlan(plan)
	if err != nil || !found {
		t.Fatal(err)
	}
	next, err := h.Recover(t.Context(), p, save)
	if err == nil {
		_, err = next.Dispose(t.Context())
	}
	if err != nil {
		t.Error(err)
	}
	stays("after the next agent")
}

// TestStandInBelow: who stands in for a process is not moved with who has started that: what has moved would end.
func TestStandInBelow(t *testing.T) {
	h := newHost(t)
	parent := startHolder(t, `
child = os.fork()
if child == 0:
	os.close(3)
	with open("/proc/self/comm", "w") as f: f.write("`+stdio.StandInName+`")
	while True: signal.pause()
while open("/proc/%d/comm" % child).read().strip() != "`+stdio.StandInName+`": pass
`, nil).Process.Pid
	t.Cleanup(func() { _ = unix.Kill(onlyChild(t, parent), unix.SIGKILL) })
	before := groupOf(t, h, parent)
	in, err := h.Inspect(t.Context(), inspection(parent))
	if err != nil || len(in.Blockers) != 1 || in.Blockers[0].Code != migrate.CodeOwnDaemon || !strings.Contains(in.Blockers[0].Detail, "is only a proxy") {
		t.Errorf("%+v, %v", in, err)
	}
	if now := groupOf(t, h, onlyChild(t, parent)); now != before {
		t.Errorf("it is left in %s", now.Dir())
	}
}
