package plan

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/migrate"
)

const (
	// shortlist is how many of the hosts with most room are asked for their processes at first.
	shortlist = 16
	// mostTold bounds the hosts that a placement tells of: it is kept with the migration.
	mostTold = 20
	// patience is for one host to say whether it fits.
	patience = 90 * time.Second
)

// errNotIntroduced is worth another try.
var errNotIntroduced = errors.New("this coordinator has just started and may not know all hosts yet")

// A contender is a host that could be the destination, for all that is known without asking it.
type contender struct {
	migrate.Host
	incoming int // migrations
	twins    int // trees of the same program, there or on their way
}

// room is the shares of memory and of processors that are free, at most 1 each. What is on its way counts as one busy processor.
func (c contender) room() (memory, processors float64) {
	return min(1, float64(c.FreeBytes)/float64(max(1, c.MemoryBytes))), min(1, 1-(c.Load1+float64(c.incoming))/float64(c.CPUs))
}

// score is the higher the better. A twin weighs as much as half of the memory: replicas part unless that takes a much fuller host.
func (c contender) score() float64 {
	memory, processors := c.room()
	return memory + max(-1, processors) - float64(c.twins)/2
}

func (c contender) String() string {
	memory, processors := c.room()
	text := fmt.Sprintf("%.0f%% memory and %.0f%% CPU free", 100*memory, 100*max(0, processors))
	if c.twins > 0 {
		text += fmt.Sprintf(", already runs %d of this program", c.twins)
	}
	if c.incoming > 0 {
		text += fmt.Sprintf(", %d incoming", c.incoming)
	}
	return text
}

func rank(all []contender) {
	slices.SortStableFunc(all, func(a, b contender) int { return cmp.Compare(b.score(), a.score()) })
}

// A placement is what has been found of hosts so far.
type placement struct {
	passed, barred []migrate.Candidate // could have been chosen, and could not
	blockers       []migrate.Finding   // one for each that was asked in vain
	further        []migrate.Finding   // the other blockers of the best of those
}

func (p *placement) bar(host, why string) {
	p.barred = append(p.barred, migrate.Candidate{Host: host, Why: why})
}

// refuse bars a host for its blockers.
func (p *placement) refuse(host string, blockers ...migrate.Finding) {
	// Before those that were never in question.
	p.barred = slices.Insert(p.barred, len(p.blockers), migrate.Candidate{Host: host, Why: migrate.Briefly(blockers)})
	if len(p.blockers) == 0 {
		for _, f := range blockers[1:] {
			f.Detail = host + ": " + f.Detail
			p.further = append(p.further, f)
		}
	}
	first := blockers[0]
	first.Detail = host + ": " + first.Detail
	p.blockers = append(p.blockers, first)
}

func (p *placement) told(chosen ...migrate.Candidate) []migrate.Candidate {
	asked := len(p.blockers)
	all := slices.Concat(chosen, p.barred[:asked], p.passed, p.barred[asked:])
	if len(all) <= mostTold {
		return all
	}
	shown := mostTold - 1
	unfit := max(0, len(chosen)+asked-shown)
	barred := min(len(p.barred)-asked, len(all)-shown)
	return append(all[:shown], migrate.Candidate{Why: fmt.Sprintf("%d more: %d unsuitable or not responding, %d no better, %d down, drained or missing labels",
		len(all)-shown, unfit, len(all)-shown-unfit-barred, barred)})
}

// place returns the check of the best host that fits, or one with the blockers of all.
func (p *Planner) place(ctx context.Context, d *draft, inspection *scheduler.Inspection) (migrate.Check, error) {
	var found placement
	away, introduced := inspection.Away(), p.Introduced()
	hosts := p.Fleet.Hosts(ctx, func(host string) bool { return host != d.From && d.Among(host) })
	// After that, which takes seconds if one is silent: others are placed meanwhile.
	incoming := slices.DeleteFunc(p.Fleet.Unsettled(), func(r migrate.Record) bool { return r.Decision() != migrate.DecisionNone })
	contenders := d.contenders(hosts, incoming, &found)
	counted := 0
	if at := slices.IndexFunc(contenders, func(c contender) bool { return c.Name == d.Prefer }); at >= 0 {
		contenders, counted = slices.Concat(contenders[at:at+1], contenders[:at], contenders[at+1:]), 1
	}
	for ; len(contenders) > 0; contenders, counted = contenders[1:], counted-1 {
		// Twins only lower a score: those are not counted whose host would not be the best without any.
		for counted < len(contenders) && contenders[0].Name != d.Prefer && (counted == 0 || contenders[counted].score() > contenders[0].score()) {
			some := contenders[counted:min(counted+max(shortlist, counted), len(contenders))]
			p.countTwins(ctx, d, away.Tree, incoming, some)
			counted += len(some)
			rank(contenders[:counted])
		}
		c := contenders[0]
		timeout := patience
		if len(away.Storage) > 0 { // the hosts compare files
			timeout = 3 * patience
		}
		limited, cancel := context.WithTimeout(ctx, timeout)
		check, _ := inspection.To(limited, c.Name) // that it takes longer is a blocker
		if cancel(); ctx.Err() != nil {
			return check, ctx.Err()
		}
		if !check.Movable {
			found.refuse(c.Name, check.Blockers...)
			continue
		}
		for _, other := range contenders[1:] {
			found.passed = append(found.passed, migrate.Candidate{Host: other.Name, Why: "no better: " + other.String()})
		}
		why := c.String()
		if c.Name == d.Prefer {
			why = "it keeps local servers with their clients; " + why
		}
		check.Placement = found.told(migrate.Candidate{Host: c.Name, Chosen: true, Why: why})
		return check, nil
	}
	if !introduced {
		return away, errNotIntroduced
	}
	none := migrate.Findingf(migrate.CodeNoHost, "see migratectl hosts", "no host can take process %d", d.PID)
	away.Movable, away.Placement = false, found.told()
	away.Blockers = slices.Concat([]migrate.Finding{none}, found.blockers[:min(len(found.blockers), mostTold)], found.further)
	return away, nil
}

// contenders are ranked by their room.
func (d *draft) contenders(hosts []migrate.Host, incoming []migrate.Record, found *placement) (all []contender) {
	for _, h := range hosts {
		switch _, unmet := d.unmet(h.Labels); {
		case h.Status != string(member.Alive):
			found.bar(h.Name, "it is "+h.Status)
		case h.Unschedulable:
			found.bar(h.Name, "it is drained")
		case unmet != "":
			found.bar(h.Name, "it "+unmet)
		case h.CPUs <= 0:
			found.refuse(h.Name, migrate.Findingf(migrate.CodeHostDown, "check that its agent is running and reachable", "its agent does not answer"))
		default:
			all = append(all, contender{Host: h, incoming: count(incoming, func(r migrate.Record) bool { return r.To == h.Name })})
		}
	}
	rank(all)
	return all
}

// countTwins looks for the program of the tree that is to move. What is on its way and has not been looked at yet counts as that:
// requests come in batches of a kind.
func (p *Planner) countTwins(ctx context.Context, d *draft, tree []migrate.Process, incoming []migrate.Record, some []contender) {
	root := slices.IndexFunc(tree, func(p migrate.Process) bool { return p.PID == d.PID })
	if root < 0 {
		return
	}
	same := func(command string) bool { return migrate.Program(command) == migrate.Program(tree[root].Command) }
	all, _ := p.Fleet.Processes(ctx, func(host string) bool {
		return slices.ContainsFunc(some, func(c contender) bool { return c.Name == host })
	})
	for i, c := range some {
		there := slices.DeleteFunc(slices.Clone(all), func(p migrate.Process) bool { return p.Host != c.Name || !same(p.Command) })
		some[i].twins = len(migrate.Roots(there)) + count(incoming, func(r migrate.Record) bool { return r.To == c.Name && (r.Command == "" || same(r.Command)) })
	}
}

func count[T any](all []T, is func(T) bool) (n int) {
	for _, one := range all {
		if is(one) {
			n++
		}
	}
	return n
}
