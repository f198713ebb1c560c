package main

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

func TestRateSpellings(t *testing.T) {
	for text, want := range map[string]uint64{
		"100MB/s": 100e6, "100 MBps": 100e6, "100MiB/s": 100 << 20, "2kB/s": 2000, "3 Mbytes/sec": 3e6,
		"1Gbps": 125e6, "1gbps": 125e6, "1Gb/s": 125e6, "1GBIT": 125e6, "1e3Mbit": 125e6, ".5Gbit/s": 62.5e6,
	} {
		if got, err := parseRate(text); got != want || err != nil {
			t.Errorf("%s = %d, %v; want %d", text, got, err, want)
		}
	}
	for _, text := range []string{"100", "100M", "100MB", "100mb/s", "100MBPS"} {
		if _, err := parseRate(text); err == nil || !strings.Contains(err.Error(), "write 100Mbit for bits or 100MB/s") {
			t.Errorf("%s is ambiguous, got %v", text, err)
		}
	}
}

func TestServerAddress(t *testing.T) {
	for text, want := range map[string]string{
		"a": "a:7413", " a:1 ": "a:1", "HTTPS://a/": "a:7413", "https://a:443": "a:443", "192.0.2.1": "192.0.2.1:7413",
		"fd77::1": "[fd77::1]:7413", "[fd77::1]": "[fd77::1]:7413", "https://[fd77::1]:2/": "[fd77::1]:2",
		"": "", "http://a": "", "a:b": "", "a:70000": "", "a/v1": "", "me@a": "",
	} {
		if got, err := serverAddress(text, httpPort); got != want || (err != nil) != (want == "") {
			t.Errorf("%q = %q, %v; want %q", text, got, err, want)
		}
	}
}

func TestUserNames(t *testing.T) {
	var users userList
	if err := users.Set("root, 1000"); err != nil || !slices.Equal(users, userList{0, 1000}) {
		t.Errorf("got %v, %v", users, err)
	}
	for _, text := range []string{"", "-1", "4294967295", "4294967296", "no-such-user"} {
		if users.Set(text) == nil {
			t.Errorf("%q is accepted", text)
		}
	}
}

func TestDurationAdvice(t *testing.T) {
	for text, want := range map[string]string{"50": "write 50ms", "50 MS": "write 50ms", "2min": "write 2m", "2d": "write 48h", "1,5s": "like 50ms"} {
		if code, _, stderr := runWith(t, nil, "move", "--max-downtime", text); code != exitUsage || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit code %d, %q; want %q", text, code, stderr, want)
		}
	}
}

func TestCommandsAreGrouped(t *testing.T) {
	for _, cmd := range newRoot().Commands() {
		if cmd.GroupID == "" && !cmd.Hidden && cmd.Name() != "version" {
			t.Errorf("%s is missing from commandGroups", cmd.Name())
		}
	}
}

// clusterCLI returns a function that runs migratectl as an identity, checks the exit code
// and a pattern, and returns standard output.
func clusterCLI(t *testing.T, c *clustertest.Cluster, role trust.Role, name string) func(code int, pattern, command string) string {
	files := c.CA.Files(t, role, name)
	env := []string{
		fmt.Sprintf("MIGRATE_SERVER=https://127.0.0.1:%d/", c.Config("one").HTTPPort),
		"MIGRATE_CA=" + files.CA, "MIGRATE_CERT=" + files.Cert, "MIGRATE_KEY=" + files.Key,
	}
	return func(want int, pattern, command string) string {
		t.Helper()
		code, stdout, stderr := runWith(t, env, strings.Fields(command)...)
		if code != want || !regexp.MustCompile(pattern).MatchString(stdout+stderr) {
			t.Fatalf("%s: exit code %d, want %d and %q:\n%s%s", command, code, want, pattern, stdout, stderr)
		}
		return stdout
	}
}

func TestHostCaseAndIDPrefixes(t *testing.T) {
	c := clustertest.Start(t, 1)
	c.World.AddProcess("host-a", 42)
	run := clusterCLI(t, c, trust.RoleOperator, "admin")
	id := decode[migrate.Report](t, run(exitDone, "DONE", "move 42 --from HOST-A --to Host-B --json")).ID
	run(exitDone, id, "show "+id[:3])
	run(exitDone, "host-b", "drain HOST-B --to HOST-A")
	c.World.MustRunOnlyOn("host-a", 42)
	run(exitUsage, "matches 2 migrations", "cancel "+id[:1])
	run(exitDone, "Moved 42", "watch "+strings.ToUpper(id[:14]))
	run(exitDone, "host-a has 1 label", "label Host-A disk=ssd")
	run(exitDone, `host-a +42`, "ps --host HOST-A")
	run(exitDone, id, "migrations --host HOST-A")

	twins := api.Status{Hosts: []api.HostStatus{{Name: "Web"}, {Name: "web"}}}
	for _, name := range []string{"web", "Web", "WEB"} {
		if got := matchHost(twins, name); got != name {
			t.Errorf("%s resolves to %s although two hosts match", name, got)
		}
	}
}
