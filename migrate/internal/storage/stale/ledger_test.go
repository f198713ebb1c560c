package stale

import (
	"errors"
	"os"
	"os/exec"
	"slices"
	"syscall"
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

func TestUnreadableLedgerIsNotEmpty(t *testing.T) {
	l := LedgerIn(t.TempDir())
	if err := l.prune(); err != nil {
		t.Errorf("a ledger that does not exist: %v", err)
	}
	if err := os.WriteFile(string(l), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	_, recalled := l.Recall(Workload)
	for name, err := range map[string]error{"prune": l.prune(), "Recall": recalled, "Remember": l.Remember(Workload, []string{"/srv"})} {
		if !errors.Is(err, syscall.ENOTDIR) {
			t.Errorf("%s: %v, want ENOTDIR", name, err)
		}
	}
}

func TestMissingBootIDIsNotAnExit(t *testing.T) {
	l, dirs, original := LedgerIn(t.TempDir()), []string{"/srv"}, bootID
	if err := l.Remember(os.Getpid(), dirs); err != nil {
		t.Fatal(err)
	}
	bootID = t.TempDir() + "/missing"
	_, recalled := l.Recall(os.Getpid())
	pruned := l.prune()
	bootID = original
	if got, err := l.Recall(os.Getpid()); recalled == nil || pruned != nil || err != nil || !slices.Equal(got, dirs) {
		t.Errorf("without a boot ID: Recall: %v, prune: %v; afterwards: %q, %v", recalled, pruned, got, err)
	}
}
