package plan

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/fleet"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/migrate"
)

// A Planner makes migrations of requests.
type Planner struct {
	Scheduler *scheduler.Scheduler
	Fleet     *fleet.Fleet
	// Introduced says that gossip has had time to tell this server of all hosts.
	Introduced func() bool
	// Rejoining lists the hosts, by their last status, that this server has not heard from since it restarted a moment ago. It may be nil.
	Rejoining func() map[string]member.Status
	// Room reports that no migration is to begin, as it may not be written to its end.
	Room func() error
}

// A Request asks for a process to move.
type Request struct {
	PID int
	// Workload names a container, group or unit instead of PID, and WithWorkloads further ones. Options.Workloads must match them.
	Workload      string
	WithWorkloads []string
	From          string
	To            string // may be migrate.AnyHost; in a check empty, too
	Options       migrate.Options
	Require       migrate.Labels // of the destination
	// Among are the hosts that may be chosen.
	Among func(host string) bool
	// Prefer is a host that is chosen if it fits.
	Prefer string
	// Spare has a check leave a process alone that the settings do not let move.
	Spare bool
	// Start is the start time of the process, if the caller knows it.
	Start uint64
	// TakeAddresses migrates the service addresses that the tree's wildcard listeners serve. It needs migrate.AnyHost.
	TakeAddresses bool
	// Blockers refuse the request, for reasons that the caller has found.
	Blockers []migrate.Finding

	Priority int
	Cause    string
	Key, By  string
}

// Move writes a migration down, which may be refused already, and returns it.
func (p *Planner) Move(ctx context.Context, r Request) (migrate.Report, error) {
	if err := p.Room(); err != nil && !p.Scheduler.Knows(r.Key) {
		return migrate.Report{}, err
	}
	d, err := p.draft(ctx, r)
	if err != nil {
		return migrate.Report{}, err
	}
	if !p.Scheduler.Knows(r.Key) {
		if err := p.identify(ctx, d); err != nil {
			return migrate.Report{}, err
		}
	}
	m := scheduler.Move{
		PID: d.PID, From: r.From, To: r.To, Options: d.options, Key: r.Key, By: r.By, Blockers: d.blockers,
		Terms:  migrate.Terms{Priority: r.Priority, Cause: r.Cause, Policies: d.policies, Start: d.start},
		Digest: scheduler.DigestOf(r.PID, r.From, r.To, r.Options.WithDefaults(), r.Require.String(), r.Priority),
	}
	// A repeated request is not looked at again: another process may have the PID by now.
	if r.To == migrate.AnyHost && len(m.Blockers) == 0 && !p.Scheduler.Knows(r.Key) {
		c, err := p.check(ctx, d)
		if err != nil {
			return migrate.Report{}, err
		}
		if m.Blockers, m.Terms.Placement = c.Blockers, c.Placement; c.Movable {
			m.To, m.Options = c.Placement[0].Host, d.options
		}
	}
	return p.Scheduler.Create(ctx, m)
}

// Check answers what Move would find, and writes nothing.
func (p *Planner) Check(ctx context.Context, r Request) (migrate.Check, error) {
	d, err := p.draft(ctx, r)
	if err != nil {
		return migrate.Check{}, err
	}
	if (r.Spare || r.Workload != "" && d.PID == 0) && len(d.blockers) > 0 {
		return migrate.Check{Blockers: d.blockers, Warnings: []migrate.Finding{}, Policies: d.policies}, nil
	}
	c, err := p.check(ctx, d)
	c.Blockers = append(c.Blockers, d.blockers...)
	if p.Fleet.Settings.Drains.Has(r.To) {
		c.Blockers = append(c.Blockers, unschedulable(r.To))
	}
	c.Movable, c.Policies = len(c.Blockers) == 0, d.policies
	return c, err
}

// check is what the hosts say.
func (p *Planner) check(ctx context.Context, d *draft) (migrate.Check, error) {
	inspection, err := p.Scheduler.InspectFor(ctx, d.PID, d.From, d.To, d.options)
	if err == nil && d.TakeAddresses {
		away := inspection.Away()
		take, blockers := away.DrainAddresses(d.PID, d.From, d.options)
		if len(blockers) > 0 {
			away.Movable, away.Blockers = false, append(away.Blockers, blockers...)
			return away, nil
		}
		if len(take) > 0 { // destinations must be checked against an inventory that has them
			d.options.WithAddresses = take
			inspection, err = p.Scheduler.InspectFor(ctx, d.PID, d.From, d.To, d.options)
		}
	}
	switch {
	case err != nil:
		return migrate.Check{}, err
	case d.To == "" || d.To == migrate.AnyHost && !inspection.Away().Movable:
		return inspection.Away(), nil
	case d.To == migrate.AnyHost:
		return p.place(ctx, d, inspection)
	}
	return inspection.To(ctx, d.To)
}

// A draft is a request, and what the settings make of it.
type draft struct {
	Request
	options  migrate.Options
	start    uint64 // of the process
	unlisted bool   // the source has answered and does not list the process
	policies []string
	demands  []demand
	blockers []migrate.Finding
}

// A demand is labels that the destination has to have.
type demand struct {
	labels migrate.Labels
	code   migrate.Code
	whose  string
}

func (p *Planner) draft(ctx context.Context, r Request) (*draft, error) {
	store := p.Fleet.Settings
	d := &draft{Request: r, options: r.Options.WithDefaults(), demands: []demand{{r.Require, migrate.CodeNoHost, "the request"}}}
	d.blockers = slices.Clone(r.Blockers)
	p.awaitRejoin(ctx, r)
	if err := p.resolve(ctx, d); err != nil || len(d.blockers) > 0 {
		return d, err
	}
	limits, _ := store.Limits.Find("")
	if policies := store.Policies.All(); len(policies) > 0 || limits != (migrate.Limits{}) { // so it may wait
		all, err := p.processesOf(ctx, r.From)
		if silent, is := errors.AsType[*fleet.SilentError](err); is { // it may answer preflight, and is not to get past the policies so
			d.blockers = append(d.blockers, unlisted(silent))
		} else if err != nil && !errors.Is(err, scheduler.ErrNoSuchHost) { // which preflight says
			return nil, err
		}
		labels, _ := store.Labels.Find(r.From)
		tree := migrate.Tree(all, d.PID)
		for _, pid := range d.options.With {
			if len(tree) > 0 {
				tree = append(tree, migrate.Tree(all, pid)...)
			}
		}
		if d.obey(policies, tree, labels); err == nil {
			d.mustOwn(tree)
		}
		if len(tree) > 0 {
			d.start = tree[0].Start
		}
		d.unlisted = err == nil && len(tree) == 0
	}
	d.options = limits.Bound(d.options)
	if r.To != "" && r.To != migrate.AnyHost {
		labels, _ := store.Labels.Find(r.To)
		if code, why := d.unmet(labels); why != "" {
			d.blockers = append(d.blockers, migrate.Findingf(code, "choose another host, or use --to any", "%s %s", r.To, why))
		}
	}
	return d, nil
}

// obey applies the policies that match a tree on a host with these labels.
func (d *draft) obey(policies []migrate.Policy, tree []migrate.Process, host migrate.Labels) {
	var obeyed []migrate.Policy
	for _, policy := range policies {
		process, matches := policy.Match.Find(tree, host)
		if !matches {
			continue
		}
		obeyed = append(obeyed, policy)
		d.policies, d.options = append(d.policies, policy.Name), policy.Bound(d.options)
		d.demands = append(d.demands, demand{policy.Require, migrate.CodePolicy, "policy " + policy.Name})
		if name := tree[0].Workload; policy.Automatic && name != "" && !tree[0].Matches(d.options.Workloads) {
			d.options.Workloads = []string{name}
		}
		if policy.Never {
			d.blockers = append(d.blockers, migrate.Findingf(migrate.CodePolicy, "see migratectl policy ls", "policy %s forbids migrating process %d", policy.Name, process.PID))
		}
	}
	d.blockers = append(d.blockers, byHours(obeyed, time.Now()).Blockers...)
}

// mustOwn does not leave to preflight whose process it is: while a migration waits for that, nobody else can move it.
func (d *draft) mustOwn(tree []migrate.Process) {
	if len(d.options.Users) == 0 {
		return
	}
	if len(tree) == 0 {
		d.blockers = append(d.blockers, migrate.Findingf(migrate.CodeNoSuchProcess, "see migratectl ps", "no migratable process %d on %s", d.PID, d.From))
	} else if blocker, is := d.options.Forbids(d.PID, []uint32{uint32(tree[0].UID)}); is {
		d.blockers = append(d.blockers, blocker)
	}
}

// Closed says for whose hours the migration of a tree would wait now; nothing if for none.
func (p *Planner) Closed(host string, tree []migrate.Process) string {
	labels, _ := p.Fleet.Settings.Labels.Find(host)
	return byHours(slices.DeleteFunc(p.Fleet.Settings.Policies.All(), func(policy migrate.Policy) bool {
		_, matches := policy.Match.Find(tree, labels)
		return !matches
	}), time.Now()).Wait
}

// Excluded returns why a drain leaves a container or unit on its host, or nothing if it may take the tree.
//
// Deprecated: use [migrate.Excluded].
func (p *Planner) Excluded(host string, tree []migrate.Process, o migrate.Options) string {
	labels, _ := p.Fleet.Settings.Labels.Find(host)
	return migrate.Excluded(tree, labels, o, p.Fleet.Settings.Policies.All())
}

// unmet says why a host with these labels cannot be the destination; nothing if it can.
func (d *draft) unmet(host migrate.Labels) (code migrate.Code, why string) {
	for _, demand := range d.demands {
		if lacking := host.Lack(demand.labels); len(lacking) > 0 {
			return demand.code, fmt.Sprintf("lacks %s, which %s requires", lacking, demand.whose)
		}
	}
	return "", ""
}

func unschedulable(host string) migrate.Finding {
	return migrate.Findingf(migrate.CodeUnschedulable, "choose another host, or run migratectl undrain "+host, "%s is drained", host)
}
