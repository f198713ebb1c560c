package main

import (
	"bufio"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/clustertest"
)

// What an operator types and reads, against a real coordinator.
func TestOperating(t *testing.T) {
	c := clustertest.Start(t, 1)
	for _, pid := range []int{2, 3, 4} {
		c.World.AddProcess("host-a", pid)
	}
	server := c.Config("one").HTTPSocket
	for _, step := range []struct {
		args string
		code int
		says string // a regular expression, of both streams
	}{
		{"label host-b disk=ssd rack=r1", exitDone, `^host-b has 2 labels: disk=ssd,rack=r1\.\n$`},
		{"label host-b rack-", exitDone, `^host-b has 1 label: disk=ssd\.\n$`},
		{"label host-b ssd", exitUsage, `"ssd" is not a label: use KEY=VALUE, such as disk=ssd`},
		{"limits --outgoing 2 --bandwidth 1Gbit", exitDone, `\nnone +2 +none +1Gbit\n$`},
		{"limits --bandwidth 0", exitDone, `\nnone +2 +none +none\n$`},
		{"policy set stay --command 3$ --never", exitDone, `\nstay +command 3\$ +never\n$`},
		{"policy set all --max-downtime 20ms --bandwidth 500Mbit --require disk=ssd", exitDone, ``},
		{"policy set late --hours 9-5", exitUsage, `as 22:00-06:00`},
		{"policy ls", exitDone, `\nall +all +max-downtime 20ms, bandwidth 500Mbit, require disk=ssd\nstay `},
		{"policy set web --unit web --with-address 10.0.0.101/24", exitDone, `with-address 10\.0\.0\.101\n$`},
		{"policy rm none", exitRefused, `no such policy: none`},
		{"hosts host-a", exitDone, `(?s)dirty tracker +soft-dirty\n +allowed users +all\n.*avx2 sse2\n +lacks +no BTF`},
		{"ps --host host-a --check", exitDone, `\n2 .* work +yes\n3 .* work +no: .*forbids migrating.*\n4 .* yes\n$`},
		{"ps --check", exitUsage, `--check requires --host`},
		{"hook set lb --at pre-move,post-move --program haproxy --host host-b", exitDone, `\nlb +all +pre-move,post-move +10s +abort +haproxy on host-b\n$`},
		{"hook set lb --at pre-flight --program haproxy", exitUsage, `must be one or more of \[pre-move `},
		{"hook set lb --at aborted --url http://lb/", exitUsage, `needs a secret`},
		{"hook set lb --at pre-resume --program /bin/true --timeout 1m", exitUsage, `(?s)without a directory.*must be between 1ms and 10s`},
		{"check 2 --from host-a --to any", exitDone, `Process 2 can move to host-b\.\n\nHOST +CHOSEN +WHY\nhost-b +yes +50% memory`},
		{"move 2 --from host-a --to any --cause why", exitDone, `(?s)Moved 2 \(work\) from host-a to host-b.*Policies applied: all\..*host-b +yes`},
		{"hook log", exitDone, ` lb +pre-move +delivered +1 `},
		{"hook rm lb", exitDone, `^Removed hook lb`},
		{"move 3 --from host-a --to host-b", exitRefused, `refused: policy: policy stay forbids migrating process 3`},
		{"drain host-a --dry-run", exitRefused, `(?s)would move 1 of 2 trees.*\n3 +work +stays .*\n4 +work +waiting +host-b`},
		{"drain host-a", exitRefused, `(?s)Drain of host-a finished: 1 moved, 1 staying\..*\[2/2\] 4 \(work\) has moved to host-b\n.*host-a is not safe to reboot: 1 process tree cannot migrate`},
		{"drains", exitDone, `\nhost-a +done .* local +1 moved, 1 staying`},
		{"hosts", exitDone, `(?s)host-a .* alive,drained .*host-b .* disk=ssd`},
		{"migrations --pid 4 --host host-b", exitDone, `^ID.*\n.* 4 +work +host-a +host-b +DONE.*\n$`},
		{"undrain host-a --move-back", exitAborted, `4 \(work\) on host-b did not move back: refused: policy: host-a lacks disk=ssd`},
		{"undrain host-a", exitDone, `^host-a was not drained\.\n$`},
		{"drain host-b --mark-only", exitDone, `^host-b is unschedulable until`},
		{"drain host-b --deadline 1ns", exitAborted, `(?s)\n2 +work +stays .* not started before the deadline.*before host-b was drained`},
	} {
		code, stdout, stderr := runWith(t, []string{"MIGRATE_SERVER=" + server}, strings.Fields(step.args)...)
		if t.Logf("$ migratectl %s\n%s%s", step.args, stdout, stderr); code != step.code || !regexp.MustCompile(step.says).MatchString(stdout+stderr) {
			t.Errorf("it should end with %d, not %d, and say %s", step.code, code, step.says)
		}
	}

	events := exec.CommandContext(t.Context(), "migratectl", "--server", server, "events", "--after", "0")
	out, err := events.StdoutPipe()
	if err == nil {
		err = events.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	var heard string
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if heard += lines.Text() + "\n"; strings.Contains(lines.Text(), "drain host-b: expired") {
			_ = events.Process.Signal(syscall.SIGINT) // or it does not end
		}
	}
	want := regexp.MustCompile(`(?s)labels host-b: disk=ssd\n.*: 2 \(work\) from host-a to host-b, DONE, settled\n.*drain host-a: removed\n`)
	if err := events.Wait(); err != nil || !want.MatchString(heard) {
		t.Errorf("events end with %v:\n%s", err, heard)
	}
}
