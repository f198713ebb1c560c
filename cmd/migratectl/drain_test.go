package main

import (
	"regexp"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/migrate"
)

// expect runs migratectl, checks its exit code and that its output matches a pattern, and returns the output.
func expect(t *testing.T, c *clustertest.Cluster, args string, code int, pattern string) string {
	t.Helper()
	got, stdout, stderr := runWith(t, []string{"MIGRATE_SERVER=" + c.Config("one").HTTPSocket}, strings.Fields(args)...)
	if got != code || !regexp.MustCompile(pattern).MatchString(stdout+stderr) {
		t.Fatalf("migratectl %s: exit code %d, want %d and %s\n%s%s", args, got, code, pattern, stdout, stderr)
	}
	return stdout + stderr
}

func TestMoveBackReturnsWorkloadsOfEarlierDrains(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	c.World.AddProcess("host-a", 2)
	c.World.AddProcess("host-a", 3)
	expect(t, c, "drain host-a", exitDone, "2 moved")
	expect(t, c, "undrain host-a", exitDone, "schedulable again")
	c.World.EndProcess("host-b", 3)
	c.World.AddProcess("host-a", 4)
	expect(t, c, "drain host-a", exitDone, "1 moved")
	expect(t, c, "undrain host-a --move-back", exitDone, `again\.\n2 \(work\) moved back from host-b\n4 \(work\) moved back from host-b\n$`)
	c.World.MustRunOnlyOn("host-a", 2)
	c.World.MustRunOnlyOn("host-a", 4)
}

func TestDrainNamesADirectoryThatHasLeft(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	c.World.AddProcess("host-a", 2)
	expect(t, c, "move 2 --from host-a --to host-b --carry-directory /srv/data", exitDone, "Moved")
	const warning = `warning: .*--carry-directory /srv/data has no effect: migration \w+ has already carried it to host-b`
	expect(t, c, "drain host-a --carry-directory /srv/data --dry-run", exitDone, warning)
	expect(t, c, "drain host-a --carry-directory /srv/data", exitDone, warning)
}

func TestIncompleteMigrationInLists(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	c.World.AddProcess("host-a", 2)
	c.World.AddProcess("host-a", 3)
	expect(t, c, "move 2 --from host-a --to host-b", exitDone, "Moved")
	c.World.LoseOnArrival(migrate.LossPrefix + "a file")
	expect(t, c, "drain host-a", exitIncomplete, `(?s)0 moved, 1 incomplete\..*\n3 +work +incomplete .*has moved to host-b, but lost state`)
	expect(t, c, "drains", exitDone, "0 moved, 1 incomplete")
	expect(t, c, "migrations", exitDone, ` 2 .* DONE .*\n.* 3 .* INCOMPLETE `)
	id := strings.Fields(strings.Split(expect(t, c, "migrations --state incomplete", exitDone, `^ID.*\n.* 3 .* INCOMPLETE .*\n$`), "\n")[1])[0]
	expect(t, c, "show "+id, exitDone, "^migration "+id+", INCOMPLETE")
	expect(t, c, "watch "+id, exitIncomplete, "Incompletely moved")
}

func TestDrainThatDoesNotWaitSaysSo(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	c.World.AddProcess("host-a", 2)
	for _, flag := range []string{"--dry-run", "--detach"} {
		expect(t, c, "drain host-a --wait "+flag, exitDone, `exit code 0 does not mean that host-a is safe to reboot\n$`)
	}
}

func TestMoveBackDoesNotWaitForARemovedHost(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	c.World.AddProcess("host-a", 2)
	expect(t, c, "drain host-a", exitDone, "1 moved")
	expect(t, c, "undrain host-a", exitDone, "schedulable again")
	expect(t, c, "hosts rm host-b --force", exitDone, "host-b")
	expect(t, c, "undrain host-a --move-back --timeout 0", exitDone, `^host-a was not drained\.\n$`)
}
