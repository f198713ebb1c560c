package drain

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/fleet"
	"github.com/pagurus-project/pagurus/migrate"
)

func TestCohorts(t *testing.T) {
	processes := []migrate.Process{{PID: 2, PPID: 1, Command: "job"}, {PID: 30, PPID: 3}}
	for i, name := range []string{"unit/proxy.service", "unit/app.service", "container/wiki", "unit/stays.service"} {
		processes = append(processes, migrate.Process{PID: 3 + i, PPID: 1, Workload: name, PartOf: name})
	}
	of := func(patterns ...string) migrate.Match { return migrate.Match{Workloads: patterns} }
	const apart = "2:0[] 3:0[] 4:0[] 5:0[] 6:0[]"
	const units = "2:0[] 3:3[4] 4:3[] 5:0[] 6:0[]"
	for name, c := range map[string]struct {
		survey   fleet.Survey
		policies []migrate.Policy
		want     string // PID:cohort[with]
	}{
		"its own worker":         {survey: fleet.Survey{LocalServers: map[int][]int{30: {3, 99}}}, want: apart},
		"through one that stays": {survey: fleet.Survey{LocalServers: map[int][]int{3: {6}, 4: {6}}}, want: apart},
		"a chain":                {survey: fleet.Survey{LocalServers: map[int][]int{30: {4, 5}, 2: {4}}}, want: "2:2[] 3:2[4 2] 4:2[] 5:2[] 6:0[]"},
		"private files":          {survey: fleet.Survey{LocalServers: map[int][]int{3: {4}}, PrivateFiles: map[int]bool{4: true}}, want: "2:0[] 3:3[] 4:3[3] 5:0[] 6:0[]"},
		"one address":            {survey: fleet.Survey{Addresses: map[netip.Addr]map[int]fleet.Evidence{service.Addr(): {3: fleet.Recent, 4: fleet.Bound}}}, want: units},
		"a policy":               {policies: []migrate.Policy{{Match: of("unit/*"), Together: true}}, want: units},
		"one directory": {
			policies: []migrate.Policy{{Match: of("unit/p*"), CarryDirectories: []string{"/data"}}, {Match: of("unit/a*"), CarryDirectories: []string{"/data/sub"}}}, want: units,
		},
	} {
		r := rules{Drain: migrate.Drain{Options: migrate.Options{Workloads: []string{"unit/[pa]*", "container/*"}}}, policies: c.policies}
		c.survey.Processes, c.survey.Answered = processes, true
		var got []string
		for _, p := range r.assign(c.survey, []netip.Prefix{service}, nil) {
			got = append(got, fmt.Sprint(p.PID, ":", p.Cohort, "", p.Options.With)+migrate.Briefly(p.Blockers))
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: got %v, want %s", name, got, c.want)
		}
	}
}

func TestDestinationOfCohort(t *testing.T) {
	d := &migrate.Drain{Trees: []migrate.DrainedTree{{PID: 2, Cohort: 2, To: "b"}, {PID: 3, To: "c"}, {PID: 4, Cohort: 2}, {PID: 5}}}
	check := func(tree int, want string) {
		t.Helper()
		if required, preferred := destinationOf(d, &d.Trees[tree]); required+"/"+preferred != want {
			t.Errorf("tree %d: got %s/%s, want %s", tree, required, preferred, want)
		}
	}
	check(2, "b/")
	check(3, "/")
	d.Trees[1].Local = true
	check(3, "/c")
}
