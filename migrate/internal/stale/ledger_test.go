package stale

import (
	"errors"
	"os"
	"os/exec"
	"slices"
	"testing"
)

func TestLedger(t *testing.T) {
	l, dirs := LedgerIn(t.TempDir()), []string{"/srv/a", "/srv/b c"}
	child := exec.Command("sleep", "1000")
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(l.Remember(child.Process.Pid, dirs[:1]), l.Remember(Workload, dirs[1:]), child.Process.Kill()); err != nil {
		t.Fatal(err)
	}
	_ = child.Wait() // it was killed
	if err := l.Remember(os.Getpid(), dirs); err != nil {
		t.Fatal(err)
	}
	for pid, want := range map[int][]string{os.Getpid(): dirs, Workload: dirs[1:], child.Process.Pid: nil, os.Getppid(): nil} {
		if got, err := l.Recall(pid); err != nil || !slices.Equal(got, want) {
			t.Errorf("process %d: %q, %v; want %q", pid, got, err, want)
		}
	}
	if entries, err := os.ReadDir(string(l)); err != nil || len(entries) != 2 {
		t.Errorf("the entry of the process that exited was not pruned: %v, %v", entries, err)
	}
}
