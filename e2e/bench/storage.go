package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/cleanup"
	"github.com/pagurus-project/pagurus/migrate"
)

// dataProgram creates small files and one large file, and rewrites 5 MiB/s of the latter.
const dataProgram = `
import os, random, sys, time
top, files, mib = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
os.makedirs(top, exist_ok=True); os.chdir(top)
for n in range(files):
    if n % 1000 == 0: os.mkdir(str(n // 1000))
    with open("%d/%d" % (n // 1000, n), "w") as f: f.write(str(n))
data, block = os.open("data", os.O_RDWR | os.O_CREAT), os.urandom(1 << 20)
for _ in range(mib): os.write(data, block)
os.fsync(data)
print("ready", flush=True)
due = time.monotonic()
while True:
    if mib: os.pwrite(data, os.urandom(16384), random.randrange(mib * 64) * 16384)
    due = max(due + 1 / 320, time.monotonic() - 0.1)
    time.sleep(max(0, due - time.monotonic()))
`

// localData is where the carried directory is on each host.
const localData = "/srv/local/data"

// A storageRun is the data program on one kind of storage, in the lab of one revision.
type storageRun struct {
	name    string
	bed     *testbed.Bed
	dir     string
	program *testbed.Process
	reports []migrate.Report
}

func (r *storageRun) median() migrate.Report {
	slices.SortFunc(r.reports, func(a, b migrate.Report) int { return cmp.Compare(a.DowntimeMS, b.DowntimeMS) })
	return r.reports[len(r.reports)/2]
}

// move migrates the program to the other host.
func (r *storageRun) move(ctx context.Context) error {
	var flags []string
	if r.dir == localData {
		flags = []string{"--carry-directory", localData}
	}
	moved, err := r.bed.Move(ctx, r.program, map[string]string{"host-a": "host-b", "host-b": "host-a"}[r.program.Host], flags...)
	if err != nil || moved.Code != 0 {
		return fmt.Errorf("%s: %w", r.name, errors.Join(err, errors.New(moved.Stderr)))
	}
	r.reports = append(r.reports, moved.Report)
	// The deletion of the old copy would slow down the next move.
	_, err = onBoth(ctx, r.bed, "while ls -A /srv/local | grep -q pagurus; do sleep 0.2; done")
	return err
}

// storage compares the downtime with carried data to that of the same program on shared storage, and on the baseline.
func (c *comparison) storage(ctx context.Context, out io.Writer, mib, files int, disk string) (err error) {
	var labs cleanup.Stack
	defer func() { err = errors.Join(err, labs.Close()) }()
	up := func(from string) (*testbed.Bed, error) {
		bed, err := upOn(ctx, from, disk)
		if err == nil {
			labs.Push("lab", func() error { return bed.Down(context.WithoutCancel(ctx)) })
		}
		return bed, err
	}
	current, err := up(c.current)
	if err != nil {
		return err
	}
	shared, err := os.MkdirTemp(disk, "pagurus-bench-")
	if err != nil {
		return err
	}
	labs.Push("shared directory", func() error { return os.RemoveAll(shared) })
	setups := []storageRun{{name: "carried", bed: current, dir: localData}, {name: "shared", bed: current, dir: filepath.Join(shared, "data")}}
	if c.baseline != "" {
		baseline, err := up(c.baseline)
		if err != nil {
			return fmt.Errorf("baseline %s: %w", c.baseline, err)
		}
		setups = append(setups, storageRun{name: "carried, baseline", bed: baseline, dir: localData})
	}
	fmt.Fprintf(out, "Times in milliseconds, sizes in MiB; the median of %d moves by downtime.\n\n", c.moves)
	t := tabwriter.NewWriter(out, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintf(t, "data\tstorage\tdowntime\t%s\ttotal\trounds\tsent\twire\tratio\tMiB/s\t\n", strings.Join(phases, "\t"))
	var ratios strings.Builder
	for _, data := range []struct {
		name       string
		files, mib int
	}{{fmt.Sprintf("%d MiB at 5 MiB/s", mib), 0, mib}, {fmt.Sprintf("%d files", files), files, 0}} {
		if data.files+data.mib == 0 {
			continue
		}
		runs := slices.Clone(setups)
		if err := measureStorage(ctx, runs, c.moves, fmt.Sprint(data.files), fmt.Sprint(data.mib)); err != nil {
			return fmt.Errorf("%s: %w", data.name, err)
		}
		for i := range runs {
			row(t, data.name, runs[i].name, runs[i].median())
			if i > 0 {
				fmt.Fprintf(&ratios, "%s: carried has %.2f times the downtime of %q.\n", data.name, runs[0].median().DowntimeMS/runs[i].median().DowntimeMS, runs[i].name)
			}
		}
	}
	if err := t.Flush(); err != nil {
		return err
	}
	peaks, err := onBoth(ctx, current, `awk '/VmHWM/ { printf "%d", $2 / 1024 }' /proc/$(pgrep -o -x migrate-agent)/status`)
	fmt.Fprintf(out, "\n%sPeak memory of the agents: %s MiB.\n", &ratios, strings.Join(peaks, " and "))
	return err
}

// measureStorage moves the programs in turn, so that all see the same conditions.
func measureStorage(ctx context.Context, runs []storageRun, moves int, args ...string) (err error) {
	for i := range runs {
		r := &runs[i]
		defer func() {
			_, removed := onBoth(context.WithoutCancel(ctx), r.bed, "rm -rf "+r.dir)
			err = errors.Join(err, removed)
		}()
		if r.program, err = r.bed.Start(ctx, "host-a", slices.Concat([]string{"python3", "-c", dataProgram, r.dir}, args, []string{"$ASK"})...); err != nil {
			return err
		}
		defer func() {
			// After an interrupted move the program can be on the other host, where it ends with the lab.
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
			defer cancel()
			_ = r.program.End(ctx, unix.SIGKILL)
		}()
	}
	for range moves {
		for i := range runs {
			if err := runs[i].move(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// onBoth runs a script on host-a and host-b.
func onBoth(ctx context.Context, bed *testbed.Bed, script string) (outputs []string, err error) {
	for _, h := range bed.Lab.Hosts()[:2] {
		out, execErr := h.Exec(ctx, "sh", "-c", script)
		outputs, err = append(outputs, out), errors.Join(err, execErr)
	}
	return outputs, err
}
