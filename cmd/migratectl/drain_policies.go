package main

import (
	"context"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
)

// A dry run proposes the policies with which the drain would move more. Each can reveal further blockers
// and ties, so it plans and checks again with them until nothing changes.

const mostProposalRounds = 6

// A proposal is a policy for one tree, or one that ties several.
type proposal struct {
	migrate.Policy
	command string
}

// propose returns the commands that set the policies, and the outcome with them.
func (r *dryRun) propose(ctx context.Context, now outlook) (commands []string, then outlook, err error) {
	taken, err := r.client.Policies(ctx)
	p := proposer{taken: taken}
	for round := 0; err == nil && round < mostProposalRounds && p.learn(now); round++ {
		r.req.Policies = nil
		for _, one := range p.all {
			r.req.Policies = append(r.req.Policies, one.Policy)
		}
		now, err = r.look(ctx)
	}
	for _, one := range p.all {
		commands = append(commands, one.command)
	}
	return commands, now, err
}

type proposer struct {
	taken   []migrate.Policy
	all     []*proposal
	changed bool
}

// learn adds the rules that an outlook asks for, and reports whether any is new.
func (p *proposer) learn(o outlook) bool {
	p.changed = false
	ambiguous := make(map[string][]migrate.Process) // by the flag of the address
	for _, tree := range o.planned {
		if tree.Why != "" && tree.Workload != "" && !tree.Restartable {
			p.add("--automatic", tree.Process)
		}
		for _, b := range tree.Blockers {
			if flags := remedyOf(b.Hint); b.Code == migrate.CodeAddressStays && len(flags) == 1 {
				ambiguous[flags[0]] = append(ambiguous[flags[0]], tree.Process)
			}
		}
		flags, _ := remedies(o.checked[tree.PID])
		for _, flag := range flags {
			if pid, err := strconv.Atoi(strings.TrimPrefix(flag, "--with ")); err != nil {
				p.add(flag, tree.Process)
			} else if at := slices.IndexFunc(o.planned, func(t migrate.PlannedTree) bool { return t.PID == pid && t.With != tree.PID }); at >= 0 {
				p.tie(tree.Process, o.planned[at].Process)
			}
		}
	}
	for _, flag := range slices.Sorted(maps.Keys(ambiguous)) { // whichever serves the address keeps it
		p.tie(ambiguous[flag]...)
	}
	return p.changed
}

// tie proposes that units migrate in one freeze.
func (p *proposer) tie(roots ...migrate.Process) {
	if len(roots) > 1 && !slices.ContainsFunc(roots, func(root migrate.Process) bool { return !strings.HasPrefix(root.Workload, migrate.UnitPrefix) }) {
		p.add("--together", roots...)
	}
}

// add gives the policy of some trees the rule of a flag, if policies have one.
func (p *proposer) add(flag string, roots ...migrate.Process) {
	flag = strings.NewReplacer("--unix-sockets close", "--accept outside-end", "--pids private", "--pids auto").Replace(flag)
	one := p.policyOf(roots)
	name, value, _ := strings.Cut(flag, " ")
	value = strings.NewReplacer(`\'`, "'", "'", "").Replace(value)
	switch {
	case slices.ContainsFunc(p.all, func(other *proposal) bool {
		_, matches := other.Match.Find(roots, nil)
		return matches && (len(roots) == 1 || other == one) && strings.Contains(other.command+" ", " "+flag+" ")
	}):
		return
	case name == "--automatic":
		one.Automatic = true
	case name == "--together":
		one.Together = true
	case name == migrate.SetAsideFlag:
		one.SetAside = true
	case name == "--carry-directory":
		one.CarryDirectories = append(one.CarryDirectories, value)
	case name == "--leave-directory":
		one.LeaveDirectories = append(one.LeaveDirectories, value)
	case name == "--accept":
		one.Accept = append(one.Accept, migrate.Code(value))
	case name == "--pids":
		one.PIDs = migrate.PIDs(value)
	default:
		return
	}
	if one.command, p.changed = one.command+" "+flag, true; !slices.Contains(p.all, one) {
		p.all = append(p.all, one)
	}
}

// policyOf finds the proposal for some trees, or makes one with a name that replaces no policy.
func (p *proposer) policyOf(roots []migrate.Process) *proposal {
	one, prefix, more := new(proposal), "drain", ""
	for i, root := range roots {
		if root.Owner() == "" {
			one.Match.Command = "^" + regexp.QuoteMeta(root.Command) + "$"
		} else if one.Match.Workloads = append(one.Match.Workloads, root.Owner()); i > 0 {
			prefix, more = "together", more+" "+migrate.WorkloadFlag(root.Owner())
		}
	}
	var names []string
	for _, other := range p.all {
		if names = append(names, other.Name); other.Match.Command == one.Match.Command && slices.Equal(other.Match.Workloads, one.Match.Workloads) {
			return other
		}
	}
	for _, other := range p.taken {
		names = append(names, other.Name)
	}
	for n, numbered := 2, prefix; one.Name == "" || slices.Contains(names, one.Name); n, numbered = n+1, fmt.Sprint(prefix, n) {
		one.command = strings.TrimSpace(migrate.PolicyCommand(numbered, roots[0], "")) + more
		one.Name = strings.Fields(one.command)[3]
	}
	return one
}

func describeProposals(w io.Writer, commands []string, then migrate.Drain) {
	fmt.Fprintf(w, "\nWith these policies, it would move %d of %s. Review them first: they apply on all hosts until they are removed.\n",
		then.Count(migrate.TreeWaiting), plural(len(then.Trees), "tree"))
	for _, command := range commands {
		fmt.Fprintln(w, " ", oneLine(command))
	}
}
