package target_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/source"
)

// Threads that were finished during pre-copy arrive with what they changed afterwards.
func TestFinishedThreadsChange(t *testing.T) {
	for _, change := range []string{"nothing", "each", "credentials", "seccomp", "mutex"} {
		t.Run(change, func(t *testing.T) {
			s := startStepper(t, "threads.py", change)
			s.moveChanging(migrate.Options{}.WithDefaults(), s.awaitFinished)
		})
	}
}

func (s stepper) awaitFinished(d *destination) {
	if !testenv.NoFastPath() {
		names := fmt.Sprintf("/proc/%d/task/*/comm", d.arrived(s.pid))
		await(s.t, func() bool { return countNames(s.t, names, "worker") > 0 })
	}
}

// The death of a finished thread must not release the robust mutex that its original holds in a shared file.
func TestAbortKeepsRobustMutex(t *testing.T) {
	s, options, errAbort := startStepper(t, "threads.py", "mutex"), migrate.Options{}.WithDefaults(), errors.New("aborted")
	host, d := newSource(t), startDestination(t, syscall.CLONE_NEWPID|syscall.CLONE_NEWNS|syscall.CLONE_NEWIPC)
	d.reserve(inventoryOf(t, host, s.pid, options), options)
	d.send(order{Do: "receive"})
	m, err := host.Start(t.Context(), source.Config{
		Migration: fmt.Sprint("test-", s.pid), Epoch: 1, PID: s.pid, Options: options, Relays: relays, Save: func(source.Plan) error { return nil },
		AwaitFreeze: func(context.Context, time.Duration) error {
			s.awaitFinished(d)
			return errAbort
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	aborted := m.Run(t.Context(), d.pages, events{func() {}})
	if _, err := m.Resume(t.Context()); err != nil || !errors.Is(aborted, errAbort) {
		t.Fatal(aborted, err)
	}
	d.answer()
	if a := d.do(order{Do: "release"}); a.Error != "" {
		t.Fatal(a.Error)
	}
	s.step("change")
	s.step("check")
}

func TestRehearsalKeepsRobustMutex(t *testing.T) {
	s := startStepper(t, "threads.py", "mutex")
	s.moveChanging(migrate.Options{Rehearse: true}.WithDefaults(), s.awaitFinished)
}

func countNames(t *testing.T, pattern, prefix string) (n int) {
	t.Helper()
	paths, err := filepath.Glob(pattern)
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range paths {
		if name, err := os.ReadFile(path); err == nil && strings.HasPrefix(string(name), prefix) {
			n++
		}
	}
	return n
}
