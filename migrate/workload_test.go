package migrate

import (
	"slices"
	"testing"
)

func TestWorkloadsAreRootsThatNeedOptingIn(t *testing.T) {
	all := []Process{
		{PID: 10, PPID: 1, Command: "conmon"},
		{PID: 11, PPID: 10, Workload: "container/web-1"},
		{PID: 12, PPID: 11},
		{PID: 20, PPID: 1, Workload: UnitName("sshd")},
		{PID: 30, PPID: 1},
	}
	for _, c := range []struct {
		name    string
		options Options
		policy  Policy
		want    []int
	}{
		{"by default", Options{}, Policy{}, []int{30}},
		{"by an option", Options{Workloads: []string{"container/web-*"}}, Policy{}, []int{11, 30}},
		{"by a policy", Options{}, Policy{Automatic: true, Match: Match{Workloads: []string{"unit/*"}}}, []int{20, 30}},
		{"by a policy without automatic", Options{}, Policy{Match: Match{Workloads: []string{"unit/*"}}}, []int{30}},
	} {
		var taken []int
		for _, root := range Roots(all) {
			if Excluded(Tree(all, root.PID), nil, c.options, []Policy{c.policy}) == "" {
				taken = append(taken, root.PID)
			}
		}
		if !slices.Equal(taken, c.want) {
			t.Errorf("%s: %v are taken, want %v", c.name, taken, c.want)
		}
	}
}

func TestInvalidWorkloadPatterns(t *testing.T) {
	for _, pattern := range []string{"web", "vm/web", "container/", "container/["} {
		if (Options{Workloads: []string{pattern}}).Validate() == nil {
			t.Errorf("%q is accepted", pattern)
		}
	}
}
