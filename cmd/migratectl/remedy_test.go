package main

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

func TestRefusalEndsWithOneCommand(t *testing.T) {
	const move = "move --unit db --to b"
	for _, c := range []struct {
		args    string
		hints   []string
		heading string
		want    string
	}{
		{move, []string{"restart it"}, "", ""},
		{move, []string{migrate.OrAccept("close it", migrate.CodeDatabase), "replace it (--carry-files=overwrite)"}, "", ""},
		{"move 7 --to b", []string{"migrate the container with `migratectl move --container web --to b`"}, "", ""},
		{
			"check --unit db --all --to b",
			[]string{
				"to carry it, run `migratectl move --unit db.service --carry-directory '/srv/it'\\''s' --set-aside --to b`; if it stays, run `migratectl move --leave-directory /x`",
				"migrate both ends with `migratectl move --unit db.service --with 12 --with 13 --to b`, or use --unix-sockets close",
				"add --set-aside to keep it, or replace them (--carry-files=overwrite)",
			},
			"To migrate it, run:", move + ` --carry-directory '/srv/it'\''s' --set-aside --with 12 --with 13`,
		},
		{
			move + " --with=12",
			[]string{"add --with 12", "copy it (--carry-files)", migrate.OrAccept("add --carry-directory /a/b", migrate.CodeLost), "add --carry-directory /a and --set-aside"},
			"To migrate it, run:", move + " --with=12 --carry-directory /a --set-aside",
		},
		{
			move,
			[]string{"use --pids auto or --pids private", migrate.OrAccept("raise it", migrate.CodePrivilege), migrate.OrAccept("pin it", migrate.CodeHostName)},
			"First follow the hints for workload. Then, to migrate it at the cost described above, run:", move + " --pids auto --accept needs-cap-sys-resource",
		},
		{"move --container db --to b", []string{"migrate them together with `migratectl move --project shop --to b`"}, "To migrate it, run:", "move --container db --to b --project shop"},
	} {
		var blockers []migrate.Finding
		for _, hint := range c.hints {
			blockers = append(blockers, migrate.Finding{Code: migrate.CodeWorkload, Hint: hint})
		}
		want := "refused"
		if c.want != "" {
			want += "\n" + c.heading + "\n  migratectl " + c.want
		}
		if got := withCommand(errors.New("refused"), blockers, strings.Fields(c.args)).Error(); got != want {
			t.Errorf("got\n%s\nwant\n%s", got, want)
		}
	}
}

func TestFindingsWithOneRemedyAreGrouped(t *testing.T) {
	var all []migrate.Finding
	for i := range 45 {
		all = append(all, migrate.Findingf(migrate.CodeLost, "add --carry-directory /data", "the process writes to /data/%d", i))
	}
	all = append(all, migrate.Findingf(migrate.CodeLost, "add --carry-directory /logs", "the process writes to /logs/1"))
	if lines := findingLines(all, false); len(lines) != 2 || !strings.Contains(lines[0], "44 more with the same cause, such as /data/1, /data/2, /data/3]") {
		t.Errorf("got %q", lines)
	}
}

func TestProposedPolicies(t *testing.T) {
	unit := func(pid int, name, why string, blockers ...migrate.Finding) migrate.PlannedTree {
		return migrate.PlannedTree{Process: migrate.Process{PID: pid, Workload: migrate.UnitName(name)}, Why: why, Blockers: blockers}
	}
	unclear := migrate.Finding{Code: migrate.CodeAddressStays, Hint: `if it does, run "migratectl policy set x --with-address 10.0.0.1"; or remove it`}
	p := proposer{taken: []migrate.Policy{{Name: "drain-web"}}}
	first := outlook{planned: []migrate.PlannedTree{unit(2, "web", "not opted in"), unit(3, "mail", "not opted in")}}
	second := outlook{
		planned: []migrate.PlannedTree{unit(2, "web", "", unclear), unit(3, "mail", "", unclear)},
		checked: map[int][]migrate.Finding{3: {{Hint: "add --carry-directory '/var/my mail' and --set-aside"}, {Hint: migrate.OrAccept("copy it", migrate.CodeLost)}}},
	}
	if !p.learn(first) || !p.learn(second) || p.learn(second) {
		t.Error("the proposals do not change exactly twice")
	}
	var got string
	for _, one := range p.all {
		got += fmt.Sprintln(strings.TrimPrefix(one.command, "migratectl policy set "), one.CarryDirectories, one.Validate())
	}
	const want = `drain2-web --unit web.service --automatic [] <nil>
drain-mail --unit mail.service --automatic --carry-directory '/var/my mail' --set-aside [/var/my mail] <nil>
together-web --unit web.service --unit mail.service --together [] <nil>
`
	if got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}
