package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

// A comparison measures scenarios on this tree, a baseline and CRIU, in turn.
type comparison struct {
	baseline string // a revision, or a directory of programs; empty: none
	current  string // a directory of programs; empty: build this tree
	rows     string // keys, separated by commas; empty: all
	quick    bool
	work     bool // measure the agents' work in the freeze
	moves    int
	chart    string // file to draw into
	traces   string // directory for the agents' execution traces
	freezes  string // file for the times of this tree's freezes
}

// A sample is what one migration cost.
type sample struct {
	downtime time.Duration // seen from inside
	began    time.Time     // of the downtime
	work     work          // zero unless the engine is metered
	earlier  time.Duration // the longest stop before the freeze
	waited   time.Duration // the longest wait of a client; 0: not measured
	lost     time.Duration // see scenario.lost
	rounds   []migrate.Round
	misses   []migrate.FastPathMiss
	phases   map[string]float64
	estimate float64 // the engine's, divided by the downtime that it reports; 0: none
}

// A result is one scenario's samples.
type result struct {
	*scenario
	current, baseline, criu []sample
	// Samples of the extra migrations with a metered engine.
	currentWork, baselineWork []sample
}

func (c *comparison) selected() (rows []*scenario, err error) {
	for key := range strings.SplitSeq(c.rows, ",") {
		before := len(rows)
		for i := range scenarios {
			if s := &scenarios[i]; s.key == key || c.rows == "" && (s.quick || !c.quick) {
				rows = append(rows, s)
			}
		}
		if len(rows) == before {
			return nil, fmt.Errorf("unknown row %q; choose from %s", key, scenarioKeys())
		}
	}
	return rows, nil
}

func scenarioKeys() string {
	var keys []string
	for i := range scenarios {
		keys = append(keys, scenarios[i].key)
	}
	return strings.Join(keys, ",")
}

func (c *comparison) run(ctx context.Context, out io.Writer) (err error) {
	rows, err := c.selected()
	if err != nil {
		return err
	}
	current, err := upWith(ctx, c.current)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, current.Down(context.WithoutCancel(ctx))) }()
	var baseline *testbed.Bed
	if c.baseline != "" {
		if baseline, err = upWith(ctx, c.baseline); err != nil {
			return fmt.Errorf("baseline %s: %w", c.baseline, err)
		}
		defer func() { err = errors.Join(err, baseline.Down(context.WithoutCancel(ctx))) }()
	}
	if c.traces != "" {
		if err := enableProfiling(ctx, current); err != nil {
			return err
		}
	}
	withCRIU := exec.CommandContext(ctx, "criu", "check").Run() == nil

	var results []result
	var failed []error
	for _, s := range rows {
		if tool := s.missingTool(); tool != "" {
			fmt.Fprintf(out, "%s: not measured, because %s is not installed\n", s.name, tool)
			continue
		}
		r, err := c.measure(ctx, s, current, baseline, withCRIU && s.local)
		if err != nil {
			failed = append(failed, fmt.Errorf("%s: %w", s.name, err))
			continue
		}
		if err := c.measureWork(ctx, &r, current, baseline); err != nil { // the downtimes are still valid
			failed = append(failed, fmt.Errorf("%s: measuring the agents' work (-work=false skips it): %w", s.name, err))
		}
		results = append(results, r)
	}
	failed = append(failed, printResults(out, results), printWork(out, results))
	if c.chart != "" {
		failed = append(failed, os.WriteFile(c.chart, []byte(drawChart(results, filepath.Base(c.baseline))), 0o644))
	}
	if c.freezes != "" {
		failed = append(failed, os.WriteFile(c.freezes, listFreezes(results), 0o644))
	}
	return errors.Join(failed...)
}

// measure alternates between the engines, so that all see the same conditions. Only one workload exists at a time.
func (c *comparison) measure(ctx context.Context, s *scenario, current, baseline *testbed.Bed, withCRIU bool) (result, error) {
	r := result{scenario: s}
	for len(r.current) < c.moves {
		if baseline != nil {
			if err := s.try(ctx, baseline, &r.baseline, mover(s.flags, "")); err != nil {
				return r, fmt.Errorf("baseline: %w", err)
			}
		}
		traces := ""
		if c.traces != "" && s.profile == "" {
			traces = filepath.Join(c.traces, s.key)
		}
		if err := s.try(ctx, current, &r.current, mover(slices.Concat(s.flags, s.newFlags), traces)); err != nil {
			return r, err
		}
		if withCRIU {
			if err := s.try(ctx, current, &r.criu, dumpAndRestore); err != nil {
				fmt.Fprintf(os.Stderr, "%s: criu: %v\n", s.name, err)
				withCRIU = false
			}
		}
	}
	return r, nil
}

// measureWork makes the extra migrations in which the agents' work is measured.
func (c *comparison) measureWork(ctx context.Context, r *result, current, baseline *testbed.Bed) error {
	if !c.work {
		return nil
	}
	if baseline != nil {
		if err := r.try(ctx, baseline, &r.baselineWork, metered(mover(r.flags, ""))); err != nil {
			return fmt.Errorf("baseline: %w", err)
		}
	}
	return r.try(ctx, current, &r.currentWork, metered(mover(slices.Concat(r.flags, r.newFlags), "")))
}

// retransmissionTakes lets a client whose packet was lost at the end of a move show its wait.
const retransmissionTakes = 300 * time.Millisecond

// An engine migrates a workload once.
type engine func(context.Context, *trial, *testbed.Process) (sample, error)

// try starts the workload and migrates it there and back.
func (s *scenario) try(ctx context.Context, bed *testbed.Bed, into *[]sample, migrate engine) (err error) {
	t := &trial{Bed: bed}
	defer func() { err = errors.Join(err, t.undo.Close()) }()
	if s.profile != "" {
		own, err := lab.Up(ctx, lab.Options{Hosts: 3, Bin: bed.Bin, Profile: s.profile})
		if err != nil {
			return err
		}
		t.Bed = &testbed.Bed{Lab: own, Bin: bed.Bin}
		t.undo.Push("the lab", func() error { return own.Down(context.WithoutCancel(ctx)) })
	}
	p, err := s.start(ctx, t)
	if err != nil {
		return err
	}
	for range 2 {
		var got sample
		var lost time.Duration
		move := func() (err error) {
			t.takeWaited()
			got, err = migrate(ctx, t, p)
			return err
		}
		if s.lost != nil {
			lost, err = s.lost(ctx, t, move)
		} else {
			err = move()
		}
		if err != nil {
			return err
		}
		<-time.After(retransmissionTakes)
		got.lost, got.waited = lost, t.takeWaited()
		*into = append(*into, got)
	}
	return nil
}

// mover migrates with Pagurus. If traces is not empty, it is the prefix of the files for execution traces.
func mover(flags []string, traces string) engine {
	return func(ctx context.Context, t *trial, p *testbed.Process) (s sample, err error) {
		to := map[string]string{"host-a": "host-b", "host-b": "host-a"}[p.Host]
		if traces != "" {
			stop, traceErr := traceAgents(ctx, t.Bed, map[string]string{p.Host: traces + "-source.trace", to: traces + "-destination.trace"})
			defer func() { err = errors.Join(err, stop()) }()
			if traceErr != nil {
				return s, traceErr
			}
		}
		seen := len(parseGaps(p.Output()))
		r, err := t.Move(ctx, p, to, flags...)
		if err != nil || r.Code != 0 {
			return s, errors.Join(err, errors.New(r.Stderr))
		}
		s.phases, s.estimate, s.misses, s.rounds = r.PhasesMS, r.EstimateMS/r.DowntimeMS, r.FastPathMisses, r.Rounds
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		err = testbed.Await(ctx, "the workload to run on "+to, func() (arrived bool, _ error) {
			var freeze gap
			freeze, s.earlier, arrived = splitGaps(parseGaps(p.Output())[seen:], to)
			s.began, s.downtime = time.Unix(0, freeze.start), freeze.length
			return arrived, nil
		})
		return s, err
	}
}

// dumpAndRestore has CRIU dump a workload to tmpfs and restore it on the same host.
func dumpAndRestore(ctx context.Context, t *trial, p *testbed.Process) (s sample, err error) {
	seen := len(parseGaps(p.Output()))
	err = t.script(ctx, p.Host, `d=$(mktemp -d -p /run); trap 'rm -rf $d' EXIT; ulimit -n $(ulimit -Hn)
		criu dump -t $0 -D $d; while [ -e /proc/$0 ]; do :; done; criu restore -d -D $d; sleep 0.1`, fmt.Sprint(p.PID))
	_, s.downtime, _ = splitGaps(parseGaps(p.Output())[seen:], "")
	return s, err
}

// upWith makes a lab of the programs in a directory, of a revision, or of this tree if from is empty.
func upWith(ctx context.Context, from string) (*testbed.Bed, error) { return upOn(ctx, from, "") }

// upOn is upWith with the hosts' local storage in a directory. If disk is empty, it is in memory.
func upOn(ctx context.Context, from, disk string) (_ *testbed.Bed, err error) {
	bin, err := os.MkdirTemp("", "pagurus-bin-")
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, os.RemoveAll(bin))
		}
	}()
	if from == "" {
		err = testbed.Build(ctx, bin)
	} else {
		build := exec.CommandContext(ctx, "sh", "-ec", `if [ -d "$1" ]; then exec cp "$1"/* $0; fi
			mkdir $0/tree; git -C "$(git rev-parse --show-toplevel)" archive "$1" | tar -x -C $0/tree
			CGO_ENABLED=0 go -C $0/tree build -o $0/ ./cmd/... ./e2e/workload; rm -r $0/tree`, bin, from)
		build.Stderr = os.Stderr
		err = build.Run()
	}
	if err = errors.Join(err, os.Chmod(bin, 0o755), buildSubject(ctx, bin)); err != nil {
		return nil, err
	}
	l, err := lab.Up(ctx, lab.Options{Hosts: 3, Bin: bin, Disk: disk})
	return &testbed.Bed{Lab: l, Bin: bin}, err
}
