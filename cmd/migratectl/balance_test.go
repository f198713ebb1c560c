package main

import (
	"regexp"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/clustertest"
)

func TestBalance(t *testing.T) {
	c := clustertest.Start(t, 1)
	for pid, demand := range map[int]float64{2: 1.25, 3: 1.5, 4: 0.25} {
		c.World.AddProcess("host-a", pid)
		c.World.SetDemand(pid, demand)
	}
	server := c.Config("one").HTTPSocket
	for _, step := range []struct {
		args string
		code int
		says string // a regular expression, of both streams
	}{
		{"balance", exitDone, `^The balancer is off\.\n\n.*\n80% +90% +1m0s +10m0s +5m0s +20 per hour +10s\n$`},
		{"balance --hold 1h --interval 100ms", exitDone, `\n80% +90% +1h0m0s .* 100ms\n$`},
		{"load", exitDone, `\nhost-a +2 +2\.00 +1\.00 +150% +50% +- +3 \(work\)\nhost-b `},
		{"load host-a", exitDone, `\n2 +1 +0 +0\.83 +0\.42 +1\.0 MiB +work 2\n`},
		{"load host-a --follow", exitUsage, `omit host-a`},
		{"balance --dry-run", exitDone, `proposes 1 move; .*\n\n3 \(work\) from host-a to host-b\n  why +host-a is overloaded: CPU load is 150%; .*\n` +
			`  host-a +CPU 150% to 75%.*\n  host-b +CPU 0% to 75%.*\n  benefit .*\n  cost .* downtime\n  waits .* hold time of 1h0m0s\n$`},
		{"balance --dry-run --cpu 50%", exitUsage, `change them first`},
		{"balance --cpu 0.8", exitUsage, `not a valid percentage \(example: 80%\)`},
		{"balance --budget 0", exitUsage, `balance off`},
		{"balance --memory 120%", exitRefused, `memory_threshold`},
		{"balance maybe", exitUsage, `maybe`},
		{"balance on --user 7", exitDone, `^The balancer is on, for users \[7\]\.`},
		{"balance --dry-run", exitDone, `\nhost-a: CPU load is 150%, but .*owned by another user \(3\)\.\n$`},
		{"balance off --all --cpu 200%", exitDone, `^The balancer is off\.\n\n.*\n200% +90% +1h0m0s`},
		{"balance --dry-run", exitDone, `No participating host is above 200%`},
	} {
		code, stdout, stderr := runWith(t, []string{"MIGRATE_SERVER=" + server}, strings.Fields(step.args)...)
		if t.Logf("$ migratectl %s\n%s%s", step.args, stdout, stderr); code != step.code || !regexp.MustCompile(step.says).MatchString(stdout+stderr) {
			t.Errorf("it should end with %d, not %d, and say %s", step.code, code, step.says)
		}
	}
}
