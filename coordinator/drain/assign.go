package drain

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/coordinator/fleet"
	"github.com/pagurus-project/pagurus/migrate"
)

// rules are a drain's request together with the settings that apply to its host.
type rules struct {
	migrate.Drain
	labels   migrate.Labels
	policies []migrate.Policy
}

func (k *Keeper) rulesOf(d migrate.Drain) rules {
	store := k.planner.Fleet.Settings
	labels, _ := store.Labels.Find(d.Host)
	return rules{d, labels, store.Policies.All()}
}

func (r rules) restartable(tree []migrate.Process) bool {
	return !slices.ContainsFunc(migrate.Members(tree), func(part []migrate.Process) bool { return !migrate.Restartable(part[0], r.labels, r.policies) })
}

// excluded returns why the drain does not try to migrate a tree, or nothing.
func (r rules) excluded(tree []migrate.Process) string {
	why := migrate.Excluded(tree, r.labels, r.Options, r.policies)
	if (why != "" || tree[0].Workload == "") && r.restartable(tree) {
		return "a policy declares it restartable"
	}
	return why
}

// Plan returns what a drain would do with each tree of its host, and whether the agent has answered the survey.
// If it has not, no addresses are assigned.
func (k *Keeper) Plan(ctx context.Context, d migrate.Drain) (planned []migrate.PlannedTree, surveyed bool, err error) {
	return k.PlanWith(ctx, d, nil)
}

// PlanWith is Plan as if there were further policies. It adds their rules to the options.
func (k *Keeper) PlanWith(ctx context.Context, d migrate.Drain, assumed []migrate.Policy) (planned []migrate.PlannedTree, surveyed bool, err error) {
	service := k.planner.Scheduler.AddressesOf(d.Host)
	s, err := k.planner.Fleet.Survey(ctx, d.Host, fleet.Questions{Addresses: service, Directories: d.Options.CarryDirectories, Ties: true})
	if err != nil {
		return nil, false, err
	}
	// An address or directory may have left with its tree during the survey.
	now := k.planner.Scheduler.AddressesOf(d.Host)
	service = slices.DeleteFunc(service, func(p netip.Prefix) bool { return !slices.Contains(now, p) })
	var gone []string
	if len(d.Options.CarryDirectories) > 0 {
		gone = slices.Collect(maps.Keys(carriedAway(k.planner.Scheduler.Records(), d.Host)))
	}
	r := k.rulesOf(d)
	r.policies = slices.Concat(r.policies, assumed)
	return r.assign(s, service, gone, assumed...), s.Answered, nil
}

// An assignment is a host's trees and the plan for each, at the same indexes. A tree is empty once it is merged into another.
type assignment struct {
	rules
	survey  fleet.Survey
	trees   [][]migrate.Process
	planned []migrate.PlannedTree
}

// assign gives each tree its own options. gone are the directories that have been carried away from the host.
func (r rules) assign(s fleet.Survey, service []netip.Prefix, gone []string, assumed ...migrate.Policy) []migrate.PlannedTree {
	a := assignment{r, s, migrate.Workloads(s.Processes), []migrate.PlannedTree{}}
	for _, tree := range a.trees {
		o := r.Options
		o.CarryDirectories, o.Workloads = nil, nil
		if tree[0].Workload != "" {
			o.Workloads = []string{tree[0].Owner()}
		}
		o.TransferBoot = !r.KeepBoot && tree[0].Workload != "" && strings.HasPrefix(tree[0].Owner(), migrate.UnitPrefix)
		a.planned = append(a.planned, migrate.PlannedTree{Process: tree[0], Why: r.excluded(tree), Restartable: r.restartable(tree), Options: o, Local: a.servesLocally(tree)})
	}
	a.formCohorts(service)
	for _, p := range service {
		if s.Answered {
			a.assignAddress(p.Addr())
		}
	}
	for _, dir := range r.Options.CarryDirectories {
		a.assignDirectory(dir, slices.Contains(gone, dir))
	}
	for i, tree := range a.trees {
		for _, p := range assumed {
			if _, matches := p.Match.Find(tree, r.labels); matches {
				a.planned[i].Options = p.Bound(a.planned[i].Options)
			}
		}
	}
	return a.planned
}

func (a *assignment) block(i int, code migrate.Code, hint, format string, args ...any) {
	a.planned[i].Blockers = append(a.planned[i].Blockers, migrate.Findingf(code, hint, format, args...))
}

// declared is the evidence of a policy with --with-address, which outweighs all that a host reports.
const declared = fleet.Bound + 1

func evidenceOf(tree []migrate.Process, s fleet.Survey, address netip.Addr) (best fleet.Evidence) {
	for _, p := range tree {
		best = max(best, s.Addresses[address][p.PID])
	}
	return best
}

// claimants returns the indexes of the trees with the strongest evidence of serving an address.
func (r rules) claimants(trees [][]migrate.Process, s fleet.Survey, address netip.Addr) (found []int, best fleet.Evidence) {
	for i, tree := range trees {
		evidence := evidenceOf(tree, s, address)
		for _, policy := range r.policies {
			if !slices.Contains(policy.WithAddresses, address) {
				continue
			}
			if _, matches := policy.Match.Find(tree, r.labels); matches {
				evidence = declared
			}
		}
		if evidence > best {
			found, best = nil, evidence
		}
		if evidence == best && best > 0 {
			found = append(found, i)
		}
	}
	return found, best
}

// assignAddress gives an address to the one tree that serves it. If that is unclear, it blocks each tree that may: migrating
// with or without the address could cut off clients.
func (a *assignment) assignAddress(address netip.Addr) {
	claimants, evidence := a.claimants(a.trees, a.survey, address)
	involved := slices.Clone(claimants)
	for i, tree := range a.trees {
		if evidenceOf(tree, a.survey, address) == fleet.Bound && !slices.Contains(involved, i) {
			involved = append(involved, i)
		}
	}
	for _, i := range involved {
		root := a.trees[i][0]
		switch {
		case len(involved) == 1 && !a.Options.Unprivileged():
			a.planned[i].Options.WithAddresses = append(a.planned[i].Options.WithAddresses, address)
		case len(involved) == 1:
			a.block(i, migrate.CodeAddressStays, a.moveHint(root, address), "%s may serve service address %v, but a user-restricted drain does not migrate addresses", nameOf(root), address)
		case evidence == declared:
			a.block(i, migrate.CodeAddressInUse, "correct the policy with --with-address: see migratectl policy ls",
				"service address %v is in use by, or assigned by a policy to, each of %s", address, a.names(involved))
		case evidence == fleet.Bound:
			a.block(i, migrate.CodeAddressInUse, "give each its own service address, or migrate units and plain processes together, by a policy with --together or with \"migratectl move PID --with PID\"",
				"service address %v is in use by each of %s", address, a.names(involved))
		default:
			a.block(i, migrate.CodeAddressStays, a.moveHint(root, address), "%s may serve service address %v, but several workloads listen on all addresses: %s", nameOf(root), address, a.names(involved))
		}
	}
}

// moveHint says how to tell the drain that an address belongs to a tree.
func (a *assignment) moveHint(root migrate.Process, address netip.Addr) string {
	command := migrate.PolicyCommand("address-"+address.String(), root, "--with-address "+address.String())
	if root.Workload == "" && root.PartOf == "" && len(a.Options.CarryDirectories) == 0 || a.Options.Unprivileged() {
		command = fmt.Sprintf("migratectl move %d --from %s --to any --with-address %v", root.PID, a.Host, address)
	}
	return fmt.Sprintf("if it does, run \"%s\"; if no process does, remove the address; then drain again", command)
}

// assignDirectory gives a directory to the one tree that uses it. gone says that the host's copy is stale.
func (a *assignment) assignDirectory(dir string, gone bool) {
	var users, all []int
	for i, tree := range a.trees {
		if len(tree) == 0 {
			continue
		}
		if all = append(all, i); slices.ContainsFunc(tree, func(p migrate.Process) bool { return a.survey.Directories[dir][p.PID] }) {
			users = append(users, i)
		}
	}
	refuse := func(trees []int, format string, args ...any) {
		flag := migrate.CarryDirectoryFlag(dir)
		for _, i := range trees {
			hint := fmt.Sprintf("if the directory belongs to this workload, run \"%s\"; then drain without %s", migrate.PolicyCommand("data", a.trees[i][0], flag), flag)
			a.block(i, migrate.CodeDirectoryOwner, hint, format, args...)
		}
	}
	switch {
	case !a.survey.Answered:
		refuse(all, "the agent on %s is too old to report which workload uses %s", a.Host, dir)
	case gone: // Keeper.Warnings reports this even without users
		refuse(users, "%s has already been carried away from %s, so the copy that is in use there may be stale", dir, a.Host)
	case len(users) == 0: // one may use it without keeping a file open
		refuse(all, "no workload on %s has a file open or mapped in %s, works in it, or names it", a.Host, dir)
	case len(users) > 1:
		refuse(users, "%s is in use by each of %s", dir, a.names(users))
	default:
		o := &a.planned[users[0]].Options
		o.CarryDirectories = append(o.CarryDirectories, dir)
	}
}

func (a *assignment) names(trees []int) string {
	var names []string
	for _, i := range trees {
		names = append(names, nameOf(a.trees[i][0]))
	}
	return migrate.Clip(strings.Join(names, ", "), reasonBytes)
}

// nameOf names the tree with this root in a message.
func nameOf(root migrate.Process) string {
	if workload := root.Owner(); workload != "" {
		return strings.Replace(workload, "/", " ", 1)
	}
	return fmt.Sprintf("process %d (%s)", root.PID, migrate.Program(root.Command))
}
