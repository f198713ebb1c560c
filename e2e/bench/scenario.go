package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/cleanup"
	"github.com/pagurus-project/pagurus/lab"
)

// targetBaseline is the revision to which the targets are ratios.
const targetBaseline = "630bfb39"

// A scenario is one row of the comparison.
type scenario struct {
	key     string      // selects it with -rows
	name    string      // in the table and the chart
	target  float64     // for the ratio to targetBaseline; 0: none
	like    string      // the key of a row that this one is compared with; empty: none
	times   float64     // the target for the ratio to that row
	quick   bool        // part of -quick
	local   bool        // it has no clients, so CRIU can dump and restore it on one host
	profile lab.Profile // of the lab that it needs; empty: the shared one
	tools   []string
	// flags are passed to migratectl move. The baseline does not get newFlags.
	flags, newFlags []string
	// start starts the workload on host-a, with a clock inside: see subject and clocked.
	start func(context.Context, *trial) (*testbed.Process, error)
	// lost, which may be nil, runs a move and returns the service time that it has cost.
	lost func(ctx context.Context, t *trial, move func() error) (time.Duration, error)
}

// scenarios are all rows. Any file may add its own with register.
var scenarios []scenario

func register(rows ...scenario) bool {
	scenarios = append(scenarios, rows...)
	return true
}

// A trial is one life of a workload in one lab.
type trial struct {
	*testbed.Bed
	undo cleanup.Stack

	mu     sync.Mutex
	waited time.Duration // the longest that a client of startEcho has waited for an answer
}

// takeWaited returns the clients' longest wait since the last call.
func (t *trial) takeWaited() (longest time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	longest, t.waited = t.waited, 0
	return longest
}

// launch starts a program on host-a, and ends it with the trial.
func (t *trial) launch(ctx context.Context, args ...string) (*testbed.Process, error) {
	p, err := t.Start(ctx, "host-a", args...)
	if err != nil {
		return nil, err
	}
	t.undo.Push("the trial", func() error {
		ctx := context.WithoutCancel(ctx)
		return errors.Join(p.End(ctx, unix.SIGKILL), testbed.Await(ctx, "the workload's end", func() (bool, error) { return !p.Alive(), nil }))
	})
	return p, nil
}

// subject starts one of the workloads of testdata/subject.c.
func subject(mode string, n int) func(context.Context, *trial) (*testbed.Process, error) {
	return func(ctx context.Context, t *trial) (*testbed.Process, error) {
		return t.launch(ctx, "$BIN/subject", mode, fmt.Sprint(n), "$ASK")
	}
}

// clocked is a command line that runs a program with the clock as an additional thread.
func clocked(args ...string) []string {
	return append([]string{"env", "LD_PRELOAD=$BIN/clock.so"}, args...)
}

//go:embed testdata/subject.c
var subjectSource string

// buildSubject compiles the workloads and the clock into a directory.
func buildSubject(ctx context.Context, dir string) error {
	for name, flags := range map[string][]string{"subject": nil, "clock.so": {"-DPRELOAD", "-shared", "-fPIC"}} {
		cc := exec.CommandContext(ctx, "cc", append(flags, "-O1", "-pthread", "-o", filepath.Join(dir, name), "-xc", "-")...)
		cc.Stdin, cc.Stderr = strings.NewReader(subjectSource), os.Stderr
		if err := cc.Run(); err != nil {
			return fmt.Errorf("compiling %s: %w", name, err)
		}
	}
	return nil
}

// missingTool names a program that the scenario needs and this machine lacks.
func (s *scenario) missingTool() string {
	for _, tool := range s.tools {
		if _, err := exec.LookPath(tool); err != nil {
			return tool
		}
	}
	return ""
}
