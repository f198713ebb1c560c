package scheduler

import (
	"context"
	"fmt"

	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// UseArming lets the scheduler arm migrations while ready reports that all coordinators can apply [migrate.Armed]. It must be called before Lead.
func (s *Scheduler) UseArming(ready func() bool) { s.canArm = ready }

// armable reports whether the leader has no hook to call in the freeze, and both agents can commit without it.
func (w *worker) armable(r migrate.Record) bool {
	return w.reservation != nil && w.reservation.canArm && r.Options.CanArm() && !w.hookedInFreeze() && w.s.canArm != nil && w.s.canArm()
}

// allowFreeze arms the migration if it can, and lets the source freeze the process. It fails only if ctx ends.
func (w *worker) allowFreeze(ctx context.Context, routesMoved bool) (err error) {
	r, _ := w.s.log.Record(w.id)
	if r.State == migrate.StatePrecopy && !r.Armed && w.armable(r) && (routesMoved || len(w.s.routed(r.Addresses)) == 0) {
		r, err = w.s.write(ctx, w.id, migrate.Armed{Epoch: r.Epoch})
	}
	if err != nil || r.State != migrate.StatePrecopy || r.Revoked != nil {
		return err
	}
	index := w.s.addressesIndex()
	tell := func(side migrate.Side, name string) error {
		return w.order(ctx, r, side, name, func(ctx context.Context, agent migratev1.AgentClient) error {
			_, err := agent.Freeze(ctx, &migratev1.FreezeRequest{Ref: w.refOn(r, side), Armed: r.Armed, AddressesIndex: index})
			return unlessNotFound(err)
		})
	}
	if r.Armed {
		if err := tell(migrate.SideTarget, "expect the commit"); err != nil {
			return err
		}
	}
	return tell(migrate.SideSource, "freeze")
}

// revoke asks both sides of an armed migration to abort it. Either one's attestation suffices. A source that
// has promised decides nothing, because the destination may still refuse the promise.
func (w *worker) revoke(ctx context.Context, r migrate.Record, effects []migrate.Effect) error {
	return each(effects, func(side migrate.Side) error {
		var event migrate.Event
		err := w.order(ctx, r, side, "confirm the abort", func(ctx context.Context, agent migratev1.AgentClient) error {
			resp, err := agent.Decide(ctx, &migratev1.DecideRequest{
				Ref: w.refOn(r, side), Decision: migratev1.Decision_DECISION_ABORT, Revoke: true, Reason: r.Revoked.Reason, AddressesIndex: w.s.addressesIndex(),
			})
			switch {
			case err != nil:
				return err
			case resp.GetRevoked():
				event = migrate.Disarmed{At: now()}
			case side == migrate.SideSource:
			case resp.GetPromised():
				event = migrate.Decided{Decision: migrate.DecisionCommit, Prepared: r.Epoch, Promised: r.Epoch, Measured: w.known().Measured, At: now()}
			default:
				return errUnknownTo(r)
			}
			return nil
		})
		if err != nil || event == nil {
			return err
		}
		return w.write(ctx, event)
	})
}

// errUnknownTo is for a destination that may have run the process, and lost its journal together with it. Only a person can tell.
func errUnknownTo(r migrate.Record) error {
	return fmt.Errorf("%s does not know the migration; if the process cannot be running there: migratectl fence %[1]s", r.To)
}
