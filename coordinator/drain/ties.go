package drain

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/coordinator/fleet"
	"github.com/pagurus-project/pagurus/migrate"
)

// Trees that need each other form a cohort, which goes to one host. Its units and plain processes migrate in one
// freeze. Containers cannot, and follow in migrations of their own.

func isUnit(tree []migrate.Process) bool {
	return strings.HasPrefix(tree[0].Workload, migrate.UnitPrefix)
}

// tiedSets returns sets of indexes of trees that need each other. The sets may overlap.
func (a *assignment) tiedSets(service []netip.Prefix) (sets [][]int) {
	treeOf := make(map[int]int)
	for i, tree := range a.trees {
		for _, p := range tree {
			treeOf[p.PID] = i
		}
	}
	for client, servers := range a.survey.LocalServers {
		for _, server := range servers {
			i, known := treeOf[client]
			if j, too := treeOf[server]; known && too {
				sets = append(sets, []int{i, j})
			}
		}
	}
	type policy string
	type directory string
	sharing := make(map[any][]int) // by policy, directory and address
	for i, tree := range a.trees {
		for _, p := range a.policies {
			if _, matches := p.Match.Find(tree, a.labels); !matches {
				continue
			} else if p.Together {
				sharing[policy(p.Name)] = append(sharing[policy(p.Name)], i)
			}
			for _, dir := range p.CarryDirectories {
				if isUnit(tree) {
					sharing[directory(a.outermost(dir))] = append(sharing[directory(a.outermost(dir))], i)
				}
			}
		}
		for _, p := range service {
			if isUnit(tree) && evidenceOf(tree, a.survey, p.Addr()) >= fleet.Recent {
				sharing[p] = append(sharing[p], i)
			}
		}
	}
	for _, set := range sharing {
		sets = append(sets, set)
	}
	return sets
}

// outermost returns the highest directory above or at a path that a policy carries.
func (r rules) outermost(path string) string {
	for _, p := range r.policies {
		for _, dir := range p.CarryDirectories {
			if strings.HasPrefix(path, dir+"/") {
				path = dir
			}
		}
	}
	return path
}

// formCohorts sets Cohort and With of the trees that leave.
func (a *assignment) formCohorts(service []netip.Prefix) {
	var cohorts [][]int
	for _, set := range a.tiedSets(service) {
		set = slices.DeleteFunc(set, func(i int) bool { return a.planned[i].Why != "" })
		cohorts = slices.DeleteFunc(cohorts, func(cohort []int) bool {
			overlaps := slices.ContainsFunc(cohort, func(i int) bool { return slices.Contains(set, i) })
			if overlaps {
				set = append(set, cohort...)
			}
			return overlaps
		})
		if slices.Sort(set); len(set) > 0 && set[0] != set[len(set)-1] {
			cohorts = append(cohorts, slices.Compact(set))
		}
	}
	for _, cohort := range cohorts {
		for _, i := range cohort {
			a.planned[i].Cohort = a.planned[cohort[0]].PID
		}
		a.merge(slices.DeleteFunc(cohort, func(i int) bool { return a.trees[i][0].IsContainer() }))
	}
}

// merge makes one migration of several trees. It must be named by a unit if it has one, and only that unit's private files are copied.
func (a *assignment) merge(trees []int) {
	if len(trees) < 2 {
		return
	}
	rank := func(i int) int {
		switch {
		case !isUnit(a.trees[i]):
			return 2
		case a.survey.PrivateFiles[a.planned[i].PID]:
			return 0
		}
		return 1
	}
	slices.SortStableFunc(trees, func(i, j int) int { return cmp.Compare(rank(i), rank(j)) })
	first := &a.planned[trees[0]]
	for _, i := range trees[1:] {
		other := &a.planned[i]
		first.Options.With, first.Options.Workloads = append(first.Options.With, other.PID), append(first.Options.Workloads, other.Options.Workloads...)
		other.With, a.trees[trees[0]], a.trees[i] = first.PID, slices.Concat(a.trees[trees[0]], a.trees[i]), nil
	}
}

// servesLocally reports a container or unit that has listeners, none of which other hosts can reach.
func (a *assignment) servesLocally(tree []migrate.Process) bool {
	has := func(wanted bool) bool {
		return slices.ContainsFunc(tree, func(p migrate.Process) bool {
			exposed, listens := a.survey.Exposed[p.PID]
			return listens && exposed == wanted
		})
	}
	return tree[0].Workload != "" && has(false) && !has(true)
}

// noteCohorts keeps the plan's cohorts with the drain, because a later survey no longer sees the trees that have left.
func noteCohorts(d *migrate.Drain, planned []migrate.PlannedTree) {
	for _, p := range planned {
		for i := range d.Trees {
			if t := &d.Trees[i]; isRoot(*t, p.Process) && t.State == migrate.TreeWaiting {
				t.Cohort, t.Local = cmp.Or(t.Cohort, p.Cohort), p.Local
			}
		}
	}
}

// destinationOf returns the host that a tree's cohort is going to, or "". Any other tree should join a local server, whose unknown client it may be.
func destinationOf(d *migrate.Drain, t *migrate.DrainedTree) (required, preferred string) {
	gathers := slices.ContainsFunc(d.Trees, func(other migrate.DrainedTree) bool { return other.Local })
	for _, other := range d.Trees {
		if t.Cohort != 0 && other.Cohort == t.Cohort {
			required = cmp.Or(required, other.To)
		}
		if gathers && other.To != "" && (preferred == "" || other.Local) {
			preferred = other.To
		}
	}
	return required, preferred
}
