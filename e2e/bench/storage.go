package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"text/tabwriter"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/lab"
	"github.com/pagurus-project/pagurus/e2e/testbed"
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

// storage compares the downtime with carried data to that of the same program on shared storage.
func storage(ctx context.Context, out io.Writer, moves, mib, files int, disk string) (err error) {
	bed, err := testbed.Up(ctx, lab.Options{Hosts: 3, Disk: disk})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, bed.Down(context.WithoutCancel(ctx))) }()
	fmt.Fprintf(out, "Times in milliseconds, sizes in MiB; the median of %d moves by downtime.\n\n", moves)
	t := tabwriter.NewWriter(out, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintf(t, "data\tstorage\tdowntime\t%s\ttotal\trounds\tsent\twire\tratio\tMiB/s\t\n", strings.Join(phases, "\t"))
	var ratios strings.Builder
	for _, c := range []struct {
		name       string
		files, mib int
	}{{fmt.Sprintf("%d MiB at 5 MiB/s", mib), 0, mib}, {fmt.Sprintf("%d files", files), files, 0}} {
		shared, carried, err := compareStorage(ctx, bed, moves, disk, fmt.Sprint(c.files), fmt.Sprint(c.mib))
		if err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
		row(t, c.name, "shared", shared)
		row(t, c.name, "carried", carried)
		fmt.Fprintf(&ratios, "%s: %.2f times the downtime on shared storage.\n", c.name, carried.DowntimeMS/shared.DowntimeMS)
	}
	if err := t.Flush(); err != nil {
		return err
	}
	peaks, err := onBoth(ctx, bed, `awk '/VmHWM/ { printf "%d", $2 / 1024 }' /proc/$(pgrep -o -x migrate-agent)/status`)
	fmt.Fprintf(out, "\n%sPeak memory of the agents: %s MiB.\n", &ratios, strings.Join(peaks, " and "))
	return err
}

// compareStorage moves the two programs in turn, so that both see the same conditions.
func compareStorage(ctx context.Context, bed *testbed.Bed, moves int, disk string, args ...string) (shared, carried migrate.Report, err error) {
	const local = "/srv/local/data"
	common, err := os.MkdirTemp(disk, "pagurus-bench-")
	if err != nil {
		return shared, carried, err
	}
	defer func() {
		_, removed := onBoth(context.WithoutCancel(ctx), bed, "rm -rf "+local)
		err = errors.Join(err, removed, os.RemoveAll(common))
	}()
	var programs [2]*testbed.Process
	for i, dir := range []string{common, local} {
		if programs[i], err = bed.Start(ctx, "host-a", slices.Concat([]string{"python3", "-c", dataProgram, dir}, args, []string{"$ASK"})...); err != nil {
			return shared, carried, err
		}
		defer func() { _ = programs[i].End(context.WithoutCancel(ctx), unix.SIGKILL) }()
	}
	var reports [2][]migrate.Report
	for n := range moves {
		for i, flags := range [][]string{nil, {"--carry-directory", local}} {
			r, err := bed.Move(ctx, programs[i], []string{"host-b", "host-a"}[n%2], flags...)
			if err != nil || r.Code != 0 {
				return shared, carried, errors.Join(err, errors.New(r.Stderr))
			}
			reports[i] = append(reports[i], r.Report)
		}
		// The deletion of the old copy would slow down the next move on shared storage.
		if _, err := onBoth(ctx, bed, "while ls -A /srv/local | grep -q pagurus; do sleep 0.2; done"); err != nil {
			return shared, carried, err
		}
	}
	for _, all := range reports {
		slices.SortFunc(all, func(a, b migrate.Report) int { return cmp.Compare(a.DowntimeMS, b.DowntimeMS) })
	}
	return reports[0][moves/2], reports[1][moves/2], nil
}

// onBoth runs a script on host-a and host-b.
func onBoth(ctx context.Context, bed *testbed.Bed, script string) (outputs []string, err error) {
	for _, h := range bed.Lab.Hosts()[:2] {
		out, execErr := h.Exec(ctx, "sh", "-c", script)
		outputs, err = append(outputs, out), errors.Join(err, execErr)
	}
	return outputs, err
}
