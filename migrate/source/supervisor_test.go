package source

import (
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// A real process is started again by one that goes by the name of runit's: it is in the way until that is told to let go,
// or the operator accepts it.
func TestSupervised(t *testing.T) {
	// What whoever runs the tests has left open is not to be inherited.
	if err := unix.CloseRange(3, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for name, content := range map[string]string{
		"supervise/status": "0123456789abcdef\x00u\x00\x01",
		"run":              "while :; do sleep 1000 & echo $! >pid.new; mv pid.new pid; wait; done",
	} {
		if err := os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Symlink("/bin/sh", filepath.Join(dir, "runsv")); err != nil {
		t.Fatal(err)
	}
	c := exec.Command(filepath.Join(dir, "runsv"), "run")
	c.Dir, c.SysProcAttr = dir, &syscall.SysProcAttr{Setsid: true}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	service := func(but int) int {
		for {
			text, _ := os.ReadFile(filepath.Join(dir, "pid"))
			pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
			if err == nil && pid != but {
				if stat, err := (procfs.Process{PID: pid}).Stat(); err == nil && stat.Command == "sleep" {
					return pid
				}
			}
			if t.Context().Err() != nil {
				t.Fatal("the service is not started")
			}
		}
	}
	t.Cleanup(func() {
		_ = unix.Kill(-c.Process.Pid, unix.SIGKILL) // with what it has started
		_ = c.Wait()
	})
	pid := service(0)
	inspect := func(accept bool) *Inspection {
		config := inspection(pid)
		config.Options.AllowDegraded = accept
		in, err := newHost(t).Inspect(t.Context(), config)
		if err != nil {
			t.Fatal(err)
		}
		return in
	}
	says := func(all []migrate.Finding) bool {
		return len(all) > 0 && all[0].Code == migrate.CodeSupervised && strings.Contains(all[0].Hint, "sv once "+dir)
	}
	if in := inspect(false); len(in.Blockers) != 1 || !says(in.Blockers) {
		t.Errorf("the blockers are %v", in.Blockers)
	}
	if in := inspect(true); len(in.Blockers) != 0 || !says(in.Warnings) {
		t.Errorf("when it is accepted, the blockers are %v, the warnings %v", in.Blockers, in.Warnings)
	}
	if err := unix.Kill(pid, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	pid = service(pid) // so it is true
	if err := os.WriteFile(filepath.Join(dir, "supervise/status"), []byte("0123456789abcdef\x00d\x00\x01"), 0o600); err != nil {
		t.Fatal(err)
	}
	if in := inspect(false); len(in.Blockers) != 0 {
		t.Errorf("when it has let go, the blockers are %v", in.Blockers)
	}
}
