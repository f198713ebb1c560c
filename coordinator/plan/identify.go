package plan

import (
	"cmp"
	"context"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

// identifyTimeout bounds the delay that an unresponsive source adds to a request. Preflight reports such a source.
const identifyTimeout = 20 * time.Second

// identify records the start time of the process, so that [Rules.Vet] can refuse a later process with the same PID.
// Any migration can be delayed: by the queue, by a pre-move hook or by a leader election.
func (p *Planner) identify(ctx context.Context, d *draft) error {
	if d.start = cmp.Or(d.Start, d.start); d.start != 0 || len(d.blockers) > 0 {
		return nil
	}
	var processes []migrate.Process
	if d.unlisted { // refuse it now, with the source's reason, instead of queueing a PID that any process could get
		inspection, err := p.Scheduler.Inspect(ctx, d.PID, d.From, d.options)
		if err != nil {
			return err
		}
		away := inspection.Away()
		processes, d.blockers = away.Tree, away.Blockers
	} else {
		limited, cancel := context.WithTimeout(ctx, max(identifyTimeout, p.Fleet.MinTimeout))
		defer cancel()
		processes, _ = p.Fleet.ProcessesOf(limited, d.From)
	}
	if tree := migrate.Tree(processes, d.PID); len(tree) > 0 {
		d.start = tree[0].Start
	}
	return ctx.Err()
}
