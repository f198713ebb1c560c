package target_test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/parasite"
)

// TestMoveAttributes moves programs that have settings of one kind, and compare them by themselves. What the kernel tells
// no program, or none that could go on, is compared here.
func TestMoveAttributes(t *testing.T) {
	python := needPython(t)
	script, err := filepath.Abs("../../e2e/testdata/attributes.py")
	if err != nil {
		t.Fatal(err)
	}
	for _, kind := range []string{"settings", "policies", "segments", "keys", "memory", "profilers"} {
		t.Run(kind, func(t *testing.T) {
			host := newSource(t)
			dir := t.TempDir()
			w := &workload{t: t, question: filepath.Join(dir, "question")}
			w.pid = startProgram(t, filepath.Join(dir, "log"), python, script, w.question, kind)
			await(t, func() bool { return strings.Contains(read(t, filepath.Join(dir, "log")), "ready") })
			if kind == "settings" {
				// No program can use a clock then, Python least of all: its thread that does nothing is to have that.
				inThread(t, w.pid, "idle", unix.SYS_PRCTL, unix.PR_SET_TSC, unix.PR_TSC_SIGSEGV)
			}
			told, bound := inspect(t, host, w.pid), policiesOf(t, w.pid)
			d := move(t, host, w.pid, migrate.Options{Verify: true, AllowDegraded: true}.WithDefaults())
			if diff := cmp.Diff(told, inspect(t, host, d.arrived(w.pid))); diff != "" {
				t.Errorf("what the kernel tells the process itself, before (-) and after (+) the move:\n%s", diff)
			}
			if diff := cmp.Diff(bound, policiesOf(t, d.arrived(w.pid))); diff != "" {
				t.Errorf("memory policies before (-) and after (+) the move:\n%s", diff)
			}
			if kind == "policies" && len(bound) != 5 {
				t.Errorf("it has bound 5 stretches of memory, one with a home: %v", bound)
			}
			w.ask()
		})
	}
}

// Few machines have protection keys, but emulated ones do (make test-vm).
func TestMoveKeys(t *testing.T) {
	if key, _, errno := unix.Syscall(unix.SYS_PKEY_ALLOC, 0, 0, 0); errno != 0 {
		t.Skip("this processor has no protection keys: ", errno)
	} else if _, _, errno := unix.Syscall(unix.SYS_PKEY_FREE, key, 0, 0); errno != 0 {
		t.Fatal(errno)
	}
	host := newSource(t)
	w := startWorkload(t, "keys")
	move(t, host, w.pid, migrate.Options{Verify: true}.WithDefaults())
	w.ask()
}

// inThread makes a system call in a thread that has a name.
func inThread(t *testing.T, pid int, name string, nr uintptr, args ...uintptr) {
	t.Helper()
	tracer := parasite.NewTracer()
	defer func() {
		if err := tracer.Close(); err != nil {
			t.Error(err)
		}
	}()
	p, err := tracer.Seize(pid)
	if err != nil {
		t.Fatal(err)
	}
	if err := p.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, tid := range p.ThreadIDs() {
		if comm, err := (procfs.Process{PID: tid}).Read("comm"); err != nil || strings.TrimSpace(string(comm)) != name {
			continue
		}
		if _, err := p.Thread(tid).Syscall(t.Context(), nr, args...); err != nil {
			t.Fatal(err)
		}
		return
	}
	t.Fatalf("process %d has no thread %q", pid, name)
}

// policiesOf are the memory policies of a process's mappings.
func policiesOf(t *testing.T, pid int) map[uint64]image.MemoryPolicy {
	t.Helper()
	reader, err := kstate.NewFlagReader()
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	policies, err := reader.Policies(procfs.Process{PID: pid})
	if err != nil {
		t.Fatal(err)
	}
	return policies
}
