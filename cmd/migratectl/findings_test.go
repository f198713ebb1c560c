package main

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func TestBlockersAreGroupedByCause(t *testing.T) {
	var blockers []migrate.Finding
	for i := range 12 {
		blockers = append(blockers, migrate.Findingf(migrate.CodeMapping, "unmap it", "process 7 maps anon_inode:[io_uring] at %#x", i<<12))
	}
	blockers = append(blockers, migrate.Findingf(migrate.CodeFileMissing, "copy it", "/srv/a\nb"))
	for i := range 6 {
		blockers = append(blockers, migrate.Findingf(migrate.CodeDescriptor, "disable io_uring", "descriptor %d of process %d is anon_inode:[io_uring]", 3+i, 7+i%2))
	}
	const want = `19 blockers with 2 causes (--json lists each one)
  descriptor: descriptor 3 of process 7 is anon_inode:[io_uring] [and 17 more with the same cause] (disable io_uring)
  file-missing: /srv/a b (copy it)`
	if diff := cmp.Diff(want, formatBlockers(blockers, false)); diff != "" {
		t.Error(diff)
	}
	all := formatBlockers(blockers, true)
	for _, f := range blockers {
		if !strings.Contains(all, oneLine(f.String())) {
			t.Errorf("--all omits %v", f)
		}
	}
}

func TestDifferentCausesAreNotGrouped(t *testing.T) {
	f := migrate.Findingf
	for name, pair := range map[string][]migrate.Finding{
		"paths":   {f(migrate.CodeFileMissing, "", "/srv/1"), f(migrate.CodeFileMissing, "", "/srv/2")},
		"ports":   {f(migrate.CodeAddressTaken, "", "at 10.0.0.1:80"), f(migrate.CodeAddressTaken, "", "at 10.0.0.1:443")},
		"hints":   {f(migrate.CodeDescriptor, "close it", "descriptor 3"), f(migrate.CodeDescriptor, "retry", "descriptor 4")},
		"codes":   {f(migrate.CodeFileMissing, "", "/srv/a"), f(migrate.CodeFileDiffers, "", "/srv/a")},
		"objects": {f(migrate.CodeDescriptor, "", "anon_inode:[io_uring]"), f(migrate.CodeMapping, "", "anon_inode:[perf_event]")},
		"devices": {f(migrate.CodeDescriptor, "", "/dev/kvm"), f(migrate.CodeMapping, "", "/dev/mem")},
	} {
		if groups := groupFindings(pair); len(groups) != 2 {
			t.Errorf("different %s were merged: %v", name, groups)
		}
	}
}

func TestCheckHidesInformationalWarnings(t *testing.T) {
	c := migrate.Check{Movable: true, Warnings: []migrate.Finding{
		{Code: migrate.CodeRecreated, Detail: "CPU time is reset"},
		{Code: migrate.CodeDegraded, Detail: "a socket error changes", Hint: "no action needed"},
		{Code: migrate.CodeRecreated, Detail: "routes are stale", Hint: "reload them"},
		{Code: migrate.CodeLost, Detail: "descriptor 3 is closed"},
		{Code: migrate.CodeLost, Detail: "descriptor 4 is closed"},
	}}
	var brief, all strings.Builder
	explainCheck(&brief, api.CheckRequest{PID: 7, To: "host-b"}, c, false)
	const want = `warning: recreated: routes are stale (reload them)
warning: lost: descriptor 3 is closed [and 1 more with the same cause]
Process 7 can move to host-b.
`
	if diff := cmp.Diff(want, brief.String()); diff != "" {
		t.Error(diff)
	}
	explainCheck(&all, api.CheckRequest{PID: 7}, c, true)
	for _, f := range c.Warnings {
		if !strings.Contains(all.String(), "warning: "+f.String()+"\n") {
			t.Errorf("--all omits %v", f)
		}
	}
}

func TestMoveHidesInformationalWarnings(t *testing.T) {
	var r migrate.Report
	r.State, r.Warnings = migrate.StateDone, []migrate.Finding{
		{Code: migrate.CodeSupervised, Detail: "the boot is transferred", Hint: "no action needed"},
		{Code: migrate.CodeLost, Detail: "descriptor 3 is closed"},
	}
	for _, full := range []bool{false, true} {
		var out strings.Builder
		writeReport(&out, r, full)
		if text := out.String(); strings.Contains(text, r.Warnings[0].Detail) != full || !strings.Contains(text, r.Warnings[1].Detail) {
			t.Errorf("full = %v:\n%s", full, text)
		}
	}
}
