package migrate

import (
	"strings"
	"testing"
)

func TestGroupIsOneWorkload(t *testing.T) {
	trees := Workloads([]Process{
		{PID: 10, PPID: 1, Workload: "container/web", PartOf: "container/web", Group: "project/shop"},
		{PID: 11, PPID: 10, PartOf: "container/web"},
		{PID: 20, PPID: 1, Workload: "container/other", PartOf: "container/other"},
		{PID: 30, PPID: 1, Workload: "container/db", PartOf: "container/db", Group: "project/shop"},
		{PID: 40, PPID: 1, Workload: "container/infra", PartOf: "container/infra", Group: "pod/idle", Role: RoleSystem},
	})
	if len(trees) != 2 || len(trees[0]) != 3 || len(Members(trees[0])) != 2 || len(Members(trees[1])) != 1 {
		t.Fatalf("trees: %v", trees)
	}
	db := []Policy{{Match: Match{Workloads: []string{"container/db"}}, Automatic: true}}
	for _, c := range []struct {
		patterns string
		policies []Policy
		moves    bool
	}{{"project/sh*", nil, true}, {"container/*", nil, true}, {"container/web", nil, false}, {"", db, false}, {"container/web", db, true}} {
		why := Excluded(trees[0], nil, Options{Workloads: strings.Fields(c.patterns)}, c.policies)
		if (why == "") != c.moves || !c.moves && !strings.Contains(why, "use --project shop") {
			t.Errorf("%+v: %q", c, why)
		}
	}
}
