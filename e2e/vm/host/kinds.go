package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/e2e/vm"
	"github.com/pagurus-project/pagurus/migrate"
)

var kindsProgram = filepath.Join(vm.BuiltDir, "kinds")

// kindRow matches a row of the table that the program prints: a kind's name and file.
var kindRow = regexp.MustCompile("(?m)\\| `(\\w+)` \\| (\\S+) \\|$")

// unavailableWith is the tree that confirms which programs the kernel cannot run. Alone they would leave nothing to migrate.
const unavailableWith = "files.c"

// kindCases covers every program of e2e/testdata/kinds that starts on one host. The programs of a file migrate as one tree,
// and each special case is tried alone.
func kindCases(born string) (cases []testCase, err error) {
	table, err := exec.Command(kindsProgram).Output()
	if err != nil {
		return nil, fmt.Errorf("listing the kinds: %w", err)
	}
	trees := make(map[string][]string)
	for _, row := range kindRow.FindAllStringSubmatch(string(table), -1) {
		name, file := row[1], row[2]
		group, test := specialCase(born, name, file)
		if test == nil {
			if slices.Contains(unavailable[born], name) {
				file = unavailableWith
			}
			trees[file] = append(trees[file], name)
			continue
		}
		cases = append(cases, testCase{born + "/" + group + "/" + name, func(ctx context.Context, c *cluster) error {
			return withKinds(c, born, name, []string{name}, func(p *process) error { return test(ctx, p) })
		}})
	}
	for _, file := range slices.Sorted(maps.Keys(trees)) {
		cases = append(cases, testCase{born + "/" + file, func(ctx context.Context, c *cluster) error {
			return withKinds(c, born, file, trees[file], func(p *process) error { return p.tour(ctx) })
		}})
	}
	return cases, nil
}

// specialCase returns the test for a program that does not simply migrate there and back, or nil.
func specialCase(born, name, file string) (group string, test func(context.Context, *process) error) {
	if blockers, ok := refusal(born, name, file); ok {
		return "refused", func(ctx context.Context, p *process) error { return p.mustBeRefused(ctx, blockers) }
	}
	if blockers, ok := oneWay[name]; ok {
		return "one-way", func(ctx context.Context, p *process) error {
			if err := p.move(ctx); err != nil {
				return err
			}
			return p.mustBeRefused(ctx, blockers)
		}
	}
	if warning, ok := warned[name]; ok {
		return "warned", func(ctx context.Context, p *process) error { return p.mustWarn(ctx, warning) }
	}
	if empties, ok := queues[name]; ok {
		return "queued", func(ctx context.Context, p *process) error { return p.mustNotLoseQueue(ctx, empties) }
	}
	return "", nil
}

// withKinds starts programs as one tree, whose directory migrates with it, and calls test.
func withKinds(c *cluster, born, label string, names []string, test func(*process) error) (err error) {
	dir := "/tmp/" + born + "-" + label
	p, err := c.start(born, dir+".question", Command{dir, append([]string{kindsProgram, dir + ".question"}, names...)})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, p.kill()) }()
	p.options.CarryFiles = migrate.CarryMissing
	if label != "leases.c" { // a write lease migrates only with a file that is carried alone
		p.options.CarryDirectories = []string{dir}
	}
	v, err := p.ask()
	if err != nil {
		return fmt.Errorf("before any migration: %w", err)
	}
	for _, name := range names {
		if _, absent := v.Counts[name+", which this kernel lacks"]; absent != slices.Contains(unavailable[born], name) {
			err = errors.Join(err, fmt.Errorf("%s: the kernel lacks it: %t, expected %t", name, absent, !absent))
		}
	}
	return errors.Join(err, test(p))
}

// mustBeRefused fails unless preflight reports exactly the expected blockers, and the program is unharmed.
func (p *process) mustBeRefused(ctx context.Context, want []blocker) error {
	r, err := p.tryMove(ctx)
	if err != nil {
		return err
	}
	if r.State != migrate.StateRefused || len(r.Rounds) > 0 || r.DowntimeMS > 0 {
		return fmt.Errorf("the migration is %s after %d rounds, expected a refusal in preflight: %s", r.State, len(r.Rounds), r.Reason)
	}
	for _, b := range want {
		if !slices.ContainsFunc(r.Blockers, b.matches) {
			err = errors.Join(err, fmt.Errorf("no blocker %s mentions %q", b.code, b.text))
		}
	}
	others := slices.DeleteFunc(r.Blockers, func(f migrate.Finding) bool {
		return slices.ContainsFunc(want, func(b blocker) bool { return b.matches(f) })
	})
	if len(others) > 0 {
		err = errors.Join(err, fmt.Errorf("unexpected blockers:%s", lines(others)))
	}
	_, harmed := p.ask()
	return errors.Join(err, harmed)
}

// mustNotLoseQueue fails unless a program with queued connections reaches the newer kernel, and is intact after a
// migration to the older one. That must abort, unless the queue may have been empty.
func (p *process) mustNotLoseQueue(ctx context.Context, empties bool) error {
	if p.host == older {
		if err := p.move(ctx); err != nil {
			return err
		}
	}
	r, err := p.tryMove(ctx)
	aborted := r.State == migrate.StateAborted && strings.Contains(r.Reason, "still in the accept queue")
	if arrived := empties && r.State == migrate.StateDone; err == nil && !aborted && !arrived {
		err = fmt.Errorf("the migration is %s, expected an abort for the accept queue: %s", r.State, r.Reason)
	}
	_, harmed := p.ask()
	return errors.Join(err, harmed)
}

// mustWarn fails unless the migration succeeds with a warning.
func (p *process) mustWarn(ctx context.Context, want blocker) error {
	r, err := p.tryMove(ctx)
	if err == nil && (r.State != migrate.StateDone || !slices.ContainsFunc(r.Warnings, want.matches)) {
		err = fmt.Errorf("the migration is %s, expected success with a warning about %q: %s%s", r.State, want.text, r.Reason, lines(r.Warnings))
	}
	return err
}

// A blocker is an expected finding.
type blocker struct {
	code migrate.Code
	text string // part of its detail
}

func (b blocker) matches(f migrate.Finding) bool {
	return f.Code == b.code && strings.Contains(f.Detail, b.text)
}
