package main

import (
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/migrate"
)

// A memoryRow is one ratio of -memory. Its measure returns one pair of values.
type memoryRow struct {
	key, name, target string
	measure           func(ctx context.Context, current, baseline *testbed.Bed) (value, reference float64, err error)
}

const (
	gigabit   = 125_000_000 // bytes a second
	pageWords = 512
)

var memoryRows = []memoryRow{
	{"converge", "longest stall (ms), one word a page, --auto-converge", "≤ 0.1", longestStall(1, "--auto-converge")},
	{"hybrid", "longest stall (ms), one word a page, --mode hybrid", "≤ 0.1", longestStall(1, "--mode", "hybrid")},
	{"converge-random", "longest stall (ms), whole pages, --auto-converge", "≤ 0.1", longestStall(pageWords, "--auto-converge")},
	{"hybrid-random", "longest stall (ms), whole pages, --mode hybrid", "≤ 0.1", longestStall(pageWords, "--mode", "hybrid")},
	{"copy", "whole move (ms), 1 GiB of random data", "≤ 0.7 of 5088287", copyTime},
	{"agent", "peak agent memory (MiB) at 8 GiB, against 1 GiB", "≤ 1.5", func(ctx context.Context, current, _ *testbed.Bed) (float64, float64, error) {
		reference, err := agentPeak(ctx, current.Bin, 1024)
		value, again := agentPeak(ctx, current.Bin, 8192)
		return value, reference, cmp.Or(err, again)
	}},
}

// memory measures the rows that depend on copying memory, and prints the pair with the median ratio of each.
func (c *comparison) memory(ctx context.Context, out io.Writer) (err error) {
	rows := slices.DeleteFunc(slices.Clone(memoryRows), func(r memoryRow) bool {
		return c.rows != "" && !slices.Contains(strings.Split(c.rows, ","), r.key)
	})
	if len(rows) == 0 || c.baseline == "" {
		return errors.New("-memory needs a baseline and some of the rows converge, hybrid, converge-random, hybrid-random, copy, redis and agent")
	}
	var beds [2]*testbed.Bed
	for i, from := range []string{c.current, c.baseline} {
		if beds[i], err = upWith(ctx, from); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, beds[i].Down(context.WithoutCancel(ctx))) }()
		cc := exec.CommandContext(ctx, "cc", "-O2", "-o", filepath.Join(beds[i].Bin, "writer"), "-xc", "-")
		cc.Stdin, cc.Stderr = strings.NewReader(writerSource), os.Stderr
		if err := cc.Run(); err != nil {
			return fmt.Errorf("compiling the writer: %w", err)
		}
	}
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	defer func() { err = errors.Join(err, table.Flush()) }()
	fmt.Fprintln(table, "measurement\tvalue\treference\tratio\ttarget")
	for _, row := range rows {
		pairs := make([][2]float64, c.moves)
		for i := range pairs {
			if pairs[i][0], pairs[i][1], err = row.measure(ctx, beds[0], beds[1]); err != nil {
				return fmt.Errorf("%s: %w", row.key, err)
			}
			fmt.Fprintf(os.Stderr, "%s: %.1f against %.1f\n", row.key, pairs[i][0], pairs[i][1])
		}
		slices.SortFunc(pairs, func(a, b [2]float64) int { return cmp.Compare(a[0]/a[1], b[0]/b[1]) })
		median := pairs[len(pairs)/2]
		fmt.Fprintf(table, "%s\t%.1f\t%.1f\t%.2f\t%s\n", row.name, median[0], median[1], median[0]/median[1], row.target)
	}
	return nil
}

//go:embed testdata/writer.c
var writerSource string

// moveOnce moves a process to host-b.
func (t *trial) moveOnce(ctx context.Context, p *testbed.Process, flags ...string) (migrate.Report, error) {
	r, err := t.Move(ctx, p, "host-b", flags...)
	if err == nil && r.Code != 0 {
		err = errors.New(r.Stderr)
	}
	return r.Report, err
}

// copyTime is the mean of two moves with each revision, of which each goes first once. In a virtual
// machine, a move is faster if it gets the memory that another has just freed.
func copyTime(ctx context.Context, current, baseline *testbed.Bed) (value, reference float64, err error) {
	ms := make(map[*testbed.Bed]float64)
	for _, bed := range []*testbed.Bed{baseline, current, current, baseline} {
		r, err := moveIdle(ctx, bed, 1024)
		if err != nil {
			return 0, 0, err
		}
		ms[bed] += r.TotalMS / 2
	}
	return ms[current], ms[baseline], nil
}

// longestStall measures the longest stop of a process of 256 MiB that dirties 100,000 pages a second, over a link of 1 Gbit/s.
func longestStall(words int, flags ...string) func(context.Context, *testbed.Bed, *testbed.Bed) (float64, float64, error) {
	measure := func(ctx context.Context, bed *testbed.Bed, flags []string) (ms float64, err error) {
		t := &trial{Bed: bed}
		defer func() { err = errors.Join(err, t.undo.Close()) }()
		link, err := t.Lab.Host("host-b")
		if err != nil {
			return 0, err
		}
		t.undo.Push("the link's limit", func() error { return link.LimitLink(0) })
		p, err := t.launch(ctx, clocked("$BIN/writer", "256", "100000", fmt.Sprint(words))...)
		if err = cmp.Or(err, link.LimitLink(gigabit)); err != nil {
			return 0, err
		}
		seen := len(parseGaps(p.Output()))
		if _, err := t.moveOnce(ctx, p, flags...); err != nil {
			return 0, err
		}
		var longest time.Duration
		err = testbed.Await(ctx, "the workload to run on host-b", func() (bool, error) {
			gaps := parseGaps(p.Output())[seen:]
			for _, g := range gaps {
				longest = max(longest, g.length)
			}
			_, _, arrived := splitGaps(gaps, "host-b")
			return arrived, nil
		})
		return migrate.Milliseconds(longest), err
	}
	return func(ctx context.Context, current, baseline *testbed.Bed) (float64, float64, error) {
		reference, err := measure(ctx, baseline, nil)
		value, again := measure(ctx, current, flags)
		return value, reference, cmp.Or(err, again)
	}
}

func moveIdle(ctx context.Context, bed *testbed.Bed, mib int) (r migrate.Report, err error) {
	t := &trial{Bed: bed}
	defer func() { err = errors.Join(err, t.undo.Close()) }()
	p, err := t.launch(ctx, "$BIN/writer", fmt.Sprint(mib), "0", "0")
	if err != nil {
		return r, err
	}
	return t.moveOnce(ctx, p)
}

// agentPeak returns the larger of the two agents' peak memory during one migration, in MiB.
// It starts new agents, because the Go heap keeps the size that earlier migrations gave it.
func agentPeak(ctx context.Context, programs string, mib int) (peak float64, err error) {
	bed, err := upWith(ctx, programs)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, bed.Down(context.WithoutCancel(ctx))) }()
	if _, err := moveIdle(ctx, bed, mib); err != nil {
		return 0, err
	}
	peaks, err := onBoth(ctx, bed, `awk '/VmHWM/ { printf "%f", $2 / 1024 }' /proc/$(pgrep -o -x migrate-agent)/status`)
	for _, text := range peaks {
		one, parseErr := strconv.ParseFloat(text, 64)
		peak, err = max(peak, one), cmp.Or(err, parseErr)
	}
	return peak, err
}
