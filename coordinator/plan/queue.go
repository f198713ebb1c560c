package plan

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/coordinator/settings"
	"github.com/pagurus-project/pagurus/migrate"
)

// aging is the wait that is worth one step of priority. So a migration is passed only by those that are asked for within 200 of these.
const aging = 10 * time.Second

// Queue gives migrations their turns by the limits, policies and drains of the moment.
func Queue(store *settings.Store) scheduler.Queue {
	return func(waiting, begun []migrate.Record) map[string]scheduler.Verdict {
		limits, _ := store.Limits.Find("")
		drained := func(host string) bool {
			_, is := store.Drains.Find(host)
			return is
		}
		return rules{limits, store.Policies.All(), drained}.judge(waiting, begun, time.Now())
	}
}

type rules struct {
	limits   migrate.Limits
	policies []migrate.Policy
	drained  func(host string) bool
}

// judge lets each begin that has room, in the order of priority and age. The first that has none keeps its room from those behind it,
// or one that needs two hosts could wait for ever between others that need one of them each; the rest may be passed. That is EASY
// backfilling (Lifka, "The ANL/IBM SP scheduling system", 1995).
func (q rules) judge(waiting, begun []migrate.Record, now time.Time) map[string]scheduler.Verdict {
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
			verdicts[r.ID] = scheduler.Verdict{Wait: "it waits for its turn: " + claims[full].what}
		}
		if full < 0 || !reserved {
			take(claims)
		}
		reserved = reserved || full >= 0
	}
	return verdicts
}

// keeps says what keeps a migration from beginning, however much room there is.
func (q rules) keeps(r migrate.Record, now time.Time) (scheduler.Verdict, bool) {
	// Here and no sooner: either a drain sees the migration under way and waits for it, or the migration sees the drain.
	if q.drained(r.To) {
		return scheduler.Verdict{Blockers: []migrate.Finding{unschedulable(r.To)}}, true
	}
	for _, p := range q.policies {
		if slices.Contains(r.Terms.Policies, p.Name) && !p.Hours.Has(now) {
			return scheduler.Verdict{Wait: fmt.Sprintf("it waits for the hours of policy %s, %s UTC", p.Name, p.Hours)}, true
		}
	}
	return scheduler.Verdict{}, false
}

// A claim is what a migration needs of something that is limited.
type claim struct {
	what        string // for people, and to tell it from others
	need, limit uint64
}

func (q rules) claims(r migrate.Record) (all []claim) {
	one := func(limit int, format string, args ...any) {
		if limit > 0 {
			all = append(all, claim{fmt.Sprintf("%d at a time ", limit) + fmt.Sprintf(format, args...), 1, uint64(limit)})
		}
	}
	one(q.limits.Cluster, "move in the cluster")
	one(q.limits.Outgoing, "leave %s", r.From)
	one(q.limits.Incoming, "come to %s", r.To)
	for _, p := range q.policies {
		if slices.Contains(r.Terms.Policies, p.Name) {
			one(p.Parallel, "move by policy %s", p.Name)
		}
	}
	if budget := q.limits.BandwidthBytes; budget > 0 {
		need := migrate.AtMost(r.Options.BandwidthBytes, budget) // of one that is older than the budget: all of it
		all = append(all, claim{"others have the bandwidth from " + r.From, need, budget}, claim{"others have the bandwidth to " + r.To, need, budget})
	}
	return all
}
