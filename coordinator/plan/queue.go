package plan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/coordinator/settings"
	"github.com/pagurus-project/pagurus/migrate"
)

// aging is the wait that is worth one step of priority. So a migration is passed only by those that are asked for within 200 of these.
const aging = 10 * time.Second

// Rules hold migrations to the settings of the moment.
type Rules struct{ Settings *settings.Store }

var _ scheduler.Rules = Rules{}

// Queue gives migrations their turns.
func (r Rules) Queue(waiting, begun []migrate.Record) map[string]scheduler.Verdict {
	limits, _ := r.Settings.Limits.Find("")
	return queue{limits, r.Settings.Policies.All(), r.Settings.Drains.Has}.judge(waiting, begun, time.Now())
}

// Vet refuses a migration whose PID another process has got while it waited, or that would get past a policy: the tree has grown, the
// policy is new or stricter, or the destination has lost a label.
func (r Rules) Vet(m migrate.Record, tree []migrate.Process) []migrate.Finding {
	if slices.ContainsFunc(tree, func(p migrate.Process) bool { return p.PID == m.PID && m.Terms.Start != 0 && p.Start != m.Terms.Start }) {
		return []migrate.Finding{migrate.Findingf(migrate.CodeNoSuchProcess, "see migratectl ps", "process %d exited while the migration was queued, and its PID was reused", m.PID)}
	}
	from, _ := r.Settings.Labels.Find(m.From)
	to, _ := r.Settings.Labels.Find(m.To)
	for _, policy := range r.Settings.Policies.All() {
		d := draft{options: m.Options}
		switch d.obey([]migrate.Policy{policy}, tree, from); {
		case len(d.blockers) > 0:
			return d.blockers
		case len(d.policies) == 0:
		case !slices.Contains(m.Terms.Policies, policy.Name), !d.options.Equal(m.Options), len(to.Lack(policy.Require)) > 0:
			return []migrate.Finding{overtaken("policy " + policy.Name)}
		}
	}
	return nil
}

func overtaken(by string) migrate.Finding {
	return migrate.Findingf(migrate.CodePolicy, "retry the migration", "%s took effect after the migration was requested", by)
}

type queue struct {
	limits   migrate.Limits
	policies []migrate.Policy
	drained  func(host string) bool
}

// judge lets each begin that has room, in the order of priority and age. The first that has none keeps its room from those behind it,
// or one that needs two hosts could wait for ever between others that need one of them each; the rest may be passed. That is EASY
// backfilling (Lifka, "The ANL/IBM SP scheduling system", 1995).
func (q queue) judge(waiting, begun []migrate.Record, now time.Time) map[string]scheduler.Verdict {
	taken := make(map[string]uint64)
	take := func(claims []claim) {
		for _, c := range claims {
			taken[c.what] += min(c.need, c.limit-taken[c.what])
		}
	}
	for _, r := range begun {
		take(q.claims(r))
	}
	due := func(r migrate.Record) time.Time { return r.Created.Add(-time.Duration(r.Terms.Priority) * aging) }
	slices.SortFunc(waiting, func(a, b migrate.Record) int { return cmp.Or(due(a).Compare(due(b)), cmp.Compare(a.ID, b.ID)) })
	verdicts, reserved := make(map[string]scheduler.Verdict), false
	for _, r := range waiting {
		if v, kept := q.keeps(r, now); kept {
			verdicts[r.ID] = v
			continue
		}
		claims := q.claims(r)
		full := slices.IndexFunc(claims, func(c claim) bool { return c.need > c.limit-taken[c.what] })
		if full >= 0 {
			verdicts[r.ID] = scheduler.Verdict{Wait: "queued: " + claims[full].what}
		}
		if full < 0 || !reserved {
			take(claims)
		}
		reserved = reserved || full >= 0
	}
	return verdicts
}

// keeps says what keeps a migration from beginning, however much room there is.
func (q queue) keeps(r migrate.Record, now time.Time) (scheduler.Verdict, bool) {
	// Here and no sooner: either a drain sees the migration under way and waits for it, or the migration sees the drain.
	if q.drained(r.To) {
		return scheduler.Verdict{Blockers: []migrate.Finding{unschedulable(r.To)}}, true
	}
	if migrate.AtMost(r.Options.BandwidthBytes, q.limits.BandwidthBytes) != r.Options.BandwidthBytes {
		return scheduler.Verdict{Blockers: []migrate.Finding{overtaken("a lower bandwidth limit")}}, true
	}
	v := byHours(slices.DeleteFunc(slices.Clone(q.policies), func(p migrate.Policy) bool { return !slices.Contains(r.Terms.Policies, p.Name) }), now)
	return v, v.Wait != "" || len(v.Blockers) > 0
}

// byHours has a migration wait for those of its policies, unless that would be for ever.
func byHours(policies []migrate.Policy, now time.Time) (v scheduler.Verdict) {
	var hours []migrate.Hours
	var named []string
	for _, p := range policies {
		if p.Hours == "" {
			continue
		}
		hours, named = append(hours, p.Hours), append(named, fmt.Sprintf("%s (%s)", p.Name, p.Hours))
		if v.Wait == "" && !p.Hours.Has(now) {
			v.Wait = fmt.Sprintf("waiting for the hours of policy %s, %s UTC", p.Name, p.Hours)
		}
	}
	if migrate.Overlap(hours...) {
		return v
	}
	return scheduler.Verdict{Blockers: []migrate.Finding{
		migrate.Findingf(migrate.CodePolicy, "see migratectl policy ls", "the policies %s have no hours in common", strings.Join(named, ", ")),
	}}
}

// A claim is what a migration needs of something that is limited.
type claim struct {
	what        string // for people, and to tell it from others
	need, limit uint64
}

func (q queue) claims(r migrate.Record) (all []claim) {
	one := func(limit int, format string, args ...any) {
		if limit > 0 {
			all = append(all, claim{fmt.Sprintf("at most %d at a time may ", limit) + fmt.Sprintf(format, args...), 1, uint64(limit)})
		}
	}
	one(q.limits.Cluster, "move in the cluster")
	one(q.limits.Outgoing, "leave %s", r.From)
	one(q.limits.Incoming, "move to %s", r.To)
	for _, p := range q.policies {
		if slices.Contains(r.Terms.Policies, p.Name) {
			one(p.Parallel, "move under policy %s", p.Name)
		}
	}
	if budget := q.limits.BandwidthBytes; budget > 0 {
		need := migrate.AtMost(r.Options.BandwidthBytes, budget) // of one that has begun before the budget: all of it
		all = append(all, claim{"other migrations use all bandwidth from " + r.From, need, budget}, claim{"other migrations use all bandwidth to " + r.To, need, budget})
	}
	return all
}
