package drain

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/fleet"
	"github.com/pagurus-project/pagurus/migrate"
)

var (
	service = netip.MustParsePrefix("10.0.0.100/24")
	host    = []migrate.Process{
		{PID: 2, PPID: 1, Role: migrate.RoleSystem},
		{PID: 3, PPID: 2, Workload: "container/web", PartOf: "container/web"},
		{PID: 4, PPID: 2, PartOf: "container/web"},
		{PID: 5, PPID: 1, PartOf: "unit/db.service"},
		{PID: 6, PPID: 1, Workload: "unit/db.service", PartOf: "unit/db.service"},
		{PID: 7, PPID: 1, Command: "job"},
	}
)

// summary has, for each tree, its root and what it migrates with or why it cannot.
func summary(planned []migrate.PlannedTree) string {
	var words []string
	for _, p := range planned {
		word := fmt.Sprint(p.PID)
		for _, b := range p.Blockers {
			word += "!" + string(b.Code)
		}
		for _, a := range p.Options.WithAddresses {
			word += "+" + a.String()
		}
		for _, dir := range p.Options.CarryDirectories {
			word += "+" + dir
		}
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

func TestAssignAddress(t *testing.T) {
	policy := []migrate.Policy{{Match: migrate.Match{Workloads: []string{"container/web"}}, WithAddresses: []netip.Addr{service.Addr()}}}
	for _, tt := range []struct {
		name     string
		uses     map[int]fleet.Evidence
		policies []migrate.Policy
		want     string
	}{
		{"unused", nil, nil, "3 6 7"},
		{"base system", map[int]fleet.Evidence{2: fleet.Wildcard, 3: fleet.Wildcard}, nil, "3+10.0.0.100 6 7"},
		{"bound", map[int]fleet.Evidence{3: fleet.Wildcard, 5: fleet.Bound}, nil, "3 6+10.0.0.100 7"},
		{"recent clients", map[int]fleet.Evidence{3: fleet.Recent, 7: fleet.Wildcard}, nil, "3+10.0.0.100 6 7"},
		{"two listeners", map[int]fleet.Evidence{3: fleet.Wildcard, 7: fleet.Wildcard}, nil, "3!address-stays 6 7!address-stays"},
		{"two listeners and a policy", map[int]fleet.Evidence{3: fleet.Wildcard, 7: fleet.Wildcard}, policy, "3+10.0.0.100 6 7"},
		{"shared", map[int]fleet.Evidence{3: fleet.Bound, 6: fleet.Wildcard, 7: fleet.Bound}, nil, "3!address-in-use 6 7!address-in-use"},
		{"against a policy", map[int]fleet.Evidence{7: fleet.Bound}, policy, "3!address-in-use 6 7!address-in-use"},
	} {
		s := fleet.Survey{Processes: host, Answered: true, Addresses: map[netip.Addr]map[int]fleet.Evidence{service.Addr(): tt.uses}}
		if got := summary(rules{policies: tt.policies}.assign(s, []netip.Prefix{service}, nil)); got != tt.want {
			t.Errorf("%s: %s, want %s", tt.name, got, tt.want)
		}
	}
}

func TestAssignDirectory(t *testing.T) {
	r := rules{Drain: migrate.Drain{Options: migrate.Options{CarryDirectories: []string{"/data"}}}}
	for _, tt := range []struct {
		name     string
		uses     map[int]bool
		answered bool
		gone     []string
		want     string
	}{
		{"one user", map[int]bool{5: true, 6: true}, true, nil, "3 6+/data 7"},
		{"two users", map[int]bool{4: true, 7: true}, true, nil, "3! 6 7!"},
		{"no user", nil, true, nil, "3! 6! 7!"},
		{"carried away", nil, true, []string{"/data"}, "3 6 7"},
		{"stale copy", map[int]bool{7: true}, true, []string{"/data"}, "3 6 7!"},
		{"old agent", nil, false, nil, "3! 6! 7!"},
	} {
		s := fleet.Survey{Processes: host, Answered: tt.answered, Directories: map[string]map[int]bool{"/data": tt.uses}}
		if got, want := summary(r.assign(s, nil, tt.gone)), strings.ReplaceAll(tt.want, "!", "!"+string(migrate.CodeDirectoryOwner)); got != want {
			t.Errorf("%s: %s, want %s", tt.name, got, want)
		}
	}
}

func TestWhatStays(t *testing.T) {
	restartable := func(m migrate.Match) migrate.Policy { return migrate.Policy{Match: m, Restartable: true} }
	r := rules{
		Drain:    migrate.Drain{Options: migrate.Options{Workloads: []string{"unit/db.service", "unit/lost.service"}}},
		policies: []migrate.Policy{restartable(migrate.Match{Workloads: []string{"unit/db*"}}), restartable(migrate.Match{Command: "^sleep"})},
	}
	s := fleet.Survey{Answered: true, Processes: []migrate.Process{
		{PID: 2, PPID: 1, Workload: "unit/db.service", PartOf: "unit/db.service"},
		{PID: 3, PPID: 1, Workload: "unit/web.service", PartOf: "unit/web.service"},
		{PID: 4, PPID: 1, PartOf: "unit/lost.service"},
		{PID: 5, PPID: 1, Command: "sleep 1"},
		{PID: 6, PPID: 1, Command: "job"},
		{PID: 7, PPID: 6, Command: "sleep 1"},
		{PID: 8, PPID: 1, Role: migrate.RoleInteractive},
	}}
	planned := r.assign(s, nil, nil)
	for i, want := range []struct {
		why         string
		restartable bool
	}{{"", true}, {"use --unit web.service", false}, {"no main process", false}, {"restartable", true}, {"", false}, {"--stdio detach", false}} {
		if p := planned[i]; !strings.Contains(p.Why, want.why) || (p.Why == "") != (want.why == "") || p.Restartable != want.restartable {
			t.Errorf("%+v, want %+v", p, want)
		}
	}
	if unit, job := planned[0].Options, planned[4].Options; !unit.TransferBoot || job.TransferBoot || len(job.Workloads) > 0 {
		t.Errorf("the unit has the options %+v and the job has %+v", unit, job)
	}
}

func TestGroupsAreAssignedWhole(t *testing.T) {
	r := rules{
		Drain:    migrate.Drain{Options: migrate.Options{Workloads: []string{"container/web", "unit/site.service"}}},
		policies: []migrate.Policy{{Match: migrate.Match{Workloads: []string{"container/web"}}, Restartable: true}},
	}
	planned := r.assign(fleet.Survey{Answered: true, Processes: []migrate.Process{
		{PID: 2, PPID: 1, Workload: "container/web", PartOf: "container/web", Group: "project/shop"},
		{PID: 3, PPID: 1, Workload: "container/db", PartOf: "container/db", Group: "project/shop"},
		{PID: 4, PPID: 1, Workload: "container/systemd-site", PartOf: "container/systemd-site", Group: "unit/site.service"},
	}}, nil, nil)
	if len(planned) != 2 {
		t.Fatalf("planned: %+v", planned)
	}
	if shop := planned[0]; shop.Restartable || !strings.Contains(shop.Why, "--project shop") || !slices.Equal(shop.Options.Workloads, []string{"project/shop"}) {
		t.Errorf("the project: %+v", shop)
	}
	if site := planned[1]; site.Why != "" || !site.Options.TransferBoot {
		t.Errorf("the Quadlet container: %+v", site)
	}
}
