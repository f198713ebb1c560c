package balance

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

// shortlist is how many of the hosts with most idle processors are weighed for a tree, of those that could take it.
const shortlist = 8

// A World is all that the balancer goes by. The time is that of the load.
type World struct {
	Settings api.Balancing // with their defaults
	Load     api.Load
	Moves    []Move // oldest first
	Policies []migrate.Policy
	Limits   migrate.Limits
}

// A Balancer remembers what hosts' loads have been. Its zero value remembers nothing.
type Balancer struct {
	trends map[string]trend
}

type trend struct {
	overloaded time.Time // since when; zero: it is not
	cpu        float64   // its load, averaged over about the hold time
}

func overloaded(s *api.Balancing, h *api.HostLoad) bool {
	return h.CPULoad() > s.CPUThreshold || h.MemoryLoad() > s.MemoryThreshold
}

// Observe takes the next measurement. A host that is not in it begins anew.
func (b *Balancer) Observe(s api.Balancing, load api.Load) {
	trends := make(map[string]trend, len(load.Hosts))
	window := load.At.Sub(load.Since)
	weight := window.Seconds() / (window + s.Hold).Seconds()
	for i := range load.Hosts {
		h := &load.Hosts[i]
		t, known := b.trends[h.Name]
		if t.cpu += weight * (h.CPULoad() - t.cpu); !known {
			t.cpu = h.CPULoad()
		}
		if !overloaded(&s, h) {
			t.overloaded = time.Time{}
		} else if t.overloaded.IsZero() {
			t.overloaded = load.Since
		}
		trends[h.Name] = t
	}
	b.trends = trends
}

// A host is one that takes part.
type host struct {
	*api.HostLoad
	cpu, memory float64
	held        time.Duration // for which it has been overloaded
	taken       bool          // by a proposal
}

// A round is one call of Propose.
type round struct {
	World
	past
	targets []*host // by idle processors
}

// Propose changes nothing. No host is in two proposals, or in one while it is in a migration: what waits on a full host may want less once
// it need not, so the next move is better decided by a measurement than by a sum.
func (b *Balancer) Propose(w World) api.Proposals {
	r := round{World: w, past: review(w.Moves, w.Load.Since, w.Load.At)}
	s := &r.Settings
	all := api.Proposals{Proposals: []api.Proposal{}, Unhelped: append([]api.HostNote{}, w.Load.Silent...), BudgetLeft: max(0, s.Budget-r.spent)}
	ready := 0
	for _, from := range r.sort(b.trends) {
		p, why := r.relieve(from)
		switch {
		case why != "":
			all.Unhelped = append(all.Unhelped, api.HostNote{Host: from.Name, Why: from.state(s) + ", but " + why})
			continue
		case from.held < s.Hold:
			p.Waits = fmt.Sprintf("%s has been overloaded for %v; the hold time is %v", from.Name, from.held.Round(time.Second), s.Hold)
		case ready >= all.BudgetLeft:
			p.Waits = fmt.Sprintf("the budget of %d migrations per hour is exhausted", s.Budget)
		case w.Limits.Cluster > 0 && ready+r.underWay >= w.Limits.Cluster: // in the queue it would grow stale
			p.Waits = fmt.Sprintf("the cluster limit of %d concurrent migrations is reached", w.Limits.Cluster)
		default:
			ready++
		}
		all.Proposals = append(all.Proposals, p)
	}
	return all
}

// sort finds the targets, and returns the hosts that are overloaded: first those whose hold time is over, and of them the worst.
func (r *round) sort(trends map[string]trend) (sources []*host) {
	s := &r.Settings
	for i := range r.Load.Hosts {
		l := &r.Load.Hosts[i]
		if l.Unschedulable || len(l.Labels.Lack(s.Among)) > 0 {
			continue
		}
		h, t := &host{HostLoad: l, cpu: l.CPULoad(), memory: l.MemoryLoad()}, trends[l.Name]
		if overloaded(s, l) {
			if sources = append(sources, h); !t.overloaded.IsZero() {
				h.held = r.Load.At.Sub(t.overloaded)
			}
		} else {
			h.cpu = max(h.cpu, t.cpu) // or the choice would fall on whichever has a lull
		}
		if !r.changing[l.Name] && !r.refuses(l.Name, s.CoolDown, r.Load.At) {
			r.targets = append(r.targets, h)
		}
	}
	idle := func(h *host) float64 { return (s.CPUThreshold - h.cpu) * float64(h.CPUs) }
	slices.SortStableFunc(r.targets, func(a, b *host) int { return cmp.Compare(idle(b), idle(a)) })
	slices.SortStableFunc(sources, func(a, b *host) int {
		return cmp.Or(cmp.Compare(min(b.held, s.Hold), min(a.held, s.Hold)), cmp.Compare(strain(s, 1, b.cpu, b.memory), strain(s, 1, a.cpu, a.memory)))
	})
	return sources
}

// state says in what a host is overloaded.
func (h *host) state(s *api.Balancing) string {
	if h.cpu > s.CPUThreshold {
		return fmt.Sprintf("CPU load is %.0f%%", 100*h.cpu)
	}
	return fmt.Sprintf("memory load is %.0f%%", 100*h.memory)
}

// shift is what becomes of it if a tree comes (1) or goes (-1), and how much more strain that is.
func (h *host) shift(s *api.Balancing, t *api.TreeLoad, sign float64) (api.Shift, float64) {
	cpu := max(0, h.cpu+sign*t.Wanted()/float64(h.CPUs))
	memory := max(0, h.memory+sign*float64(t.ResidentBytes)/float64(h.MemoryBytes))
	return api.Shift{Host: h.Name, CPUBefore: h.cpu, CPUAfter: cpu, MemoryBefore: h.memory, MemoryAfter: memory},
		strain(s, h.CPUs, cpu, memory) - strain(s, h.CPUs, h.cpu, h.memory)
}

// relieve takes the best move from a host, or says why there is none.
func (r *round) relieve(from *host) (best api.Proposal, why string) {
	if r.changing[from.Name] || from.taken {
		return best, "a new measurement is needed after its latest migration"
	}
	var chosen *host
	stay := make(map[string]int) // trees, by the reason
	for i := range from.Trees {
		if p, to, why := r.weigh(from, &from.Trees[i]); to == nil {
			stay[why]++
		} else if p.Benefit-p.Cost > best.Benefit-best.Cost {
			best, chosen = p, to
		}
	}
	if chosen == nil {
		var reasons []string
		for _, why := range slices.Sorted(maps.Keys(stay)) {
			reasons = append(reasons, fmt.Sprintf("%s (%d)", why, stay[why]))
		}
		return best, "no process tree can be moved: " + cmp.Or(strings.Join(reasons, ", "), "it has none")
	}
	from.taken, chosen.taken = true, true
	best.Why = fmt.Sprintf("%s is overloaded: %s; benefit %.0f against cost %.0f", from.Name, from.state(&r.Settings), best.Benefit, best.Cost)
	return best, ""
}

// weigh finds the best host for a tree, or says why none is worth it.
func (r *round) weigh(from *host, t *api.TreeLoad) (p api.Proposal, best *host, why string) {
	const noGain = "not worth the cost"
	s := &r.Settings
	left, relief := from.shift(s, t, -1)
	// If threads wait while processors are idle, they are bound to a few or throttled. That others leave does nothing for them.
	if from.Running < (1-margin)*s.CPUThreshold*float64(from.CPUs) && t.Waiting < t.Running/4 {
		_, relief = from.shift(s, &api.TreeLoad{ResidentBytes: t.ResidentBytes}, -1)
	}
	if -relief*s.Payback.Seconds() <= costOfAny {
		return p, nil, noGain
	}
	terms, why := r.terms(from, t)
	if why != "" {
		return p, nil, why
	}
	copying, downtime, cost := predict(t, r.rate, terms.bandwidth)
	p = api.Proposal{
		PID: t.PID, Command: t.Command, From: left, Benefit: cost, Cost: cost,
		CopyMS: migrate.Milliseconds(copying), DowntimeMS: migrate.Milliseconds(downtime),
	}
	weighed := 0
	for _, to := range r.targets {
		if to == from || to.taken || !terms.allow(to) {
			continue
		}
		arrived, burden := to.shift(s, t, 1)
		if arrived.MemoryAfter > s.MemoryThreshold { // too few processors slow down, too little memory kills
			continue
		}
		if benefit := -(relief + burden) * s.Payback.Seconds(); benefit > p.Benefit {
			p.To, p.Benefit, best = arrived, benefit, to
		}
		if weighed++; weighed == shortlist {
			break
		}
	}
	if weighed == 0 {
		return p, nil, "no suitable destination"
	}
	return p, best, noGain
}

// terms are those on which a tree moves.
type terms struct {
	bandwidth uint64
	require   []migrate.Labels
	avoid     []string
}

func (t terms) allow(to *host) bool {
	return !slices.Contains(t.avoid, to.Name) && !slices.ContainsFunc(t.require, func(l migrate.Labels) bool { return len(to.Labels.Lack(l)) > 0 })
}

// terms says why a tree stays, if it does. It foresees what package plan would say, so as not to spend the budget on that.
func (r *round) terms(from *host, t *api.TreeLoad) (terms terms, why string) {
	o, stay := r.Settings.Options, r.stays[place{from.Name, t.PID}]
	switch rested, rest := r.Load.At.Sub(stay.since), stay.rest(r.Settings.CoolDown); {
	case stay.moving || t.Migration != "":
		return terms, "already migrating"
	case rested < rest && len(stay.failed) > 0:
		return terms, "cooling down after a failed move"
	case rested < rest:
		return terms, "cooling down after a move"
	case rested < 2*rest:
		terms.avoid = stay.failed
	}
	var tree []migrate.Process
	special := func(p api.ProcessLoad) bool { return p.PID == t.PID && (p.Role != "" || p.PartOf != "") }
	if len(r.Policies) > 0 || len(o.Users) > 0 || t.Workload != "" || slices.ContainsFunc(from.Processes, special) {
		for _, p := range from.Processes {
			tree = append(tree, p.Process)
		}
		tree = migrate.Tree(tree, t.PID)
	}
	if migrate.Excluded(tree, from.Labels, o, r.Policies) != "" {
		if tree[0].Role != "" {
			return terms, "part of the base system or of a login"
		}
		return terms, "a container or unit that is not opted in"
	}
	if len(tree) > 0 && migrate.IsGroup(tree[0].Group) {
		return terms, "part of a project or pod"
	}
	users := []uint32{uint32(t.UID)}
	for _, p := range tree {
		users = append(users, uint32(p.UID))
	}
	if _, forbidden := o.Forbids(t.PID, users); forbidden {
		return terms, "owned by another user"
	}
	for _, policy := range r.Policies {
		switch _, matches := policy.Match.Find(tree, from.Labels); {
		case !matches:
		case policy.Never:
			return terms, "pinned by policy " + policy.Name
		case !policy.Hours.Has(r.Load.At):
			return terms, "outside the hours of policy " + policy.Name
		default:
			o, terms.require = policy.Bound(o), append(terms.require, policy.Require)
		}
	}
	terms.bandwidth = r.Limits.Bound(o).BandwidthBytes
	return terms, ""
}
