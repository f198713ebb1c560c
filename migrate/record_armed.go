package migrate

import (
	"fmt"
	"time"
)

// An armed migration commits without the log: the destination runs the process as soon as it holds the source's promise.
// The transitions are drawn on [Record]. Both armed and revoked are PRECOPY to users.

// Armed authorises the agents to commit an attempt between themselves.
type Armed struct{ Epoch uint64 }

// Disarmed completes the abort of an armed migration. The source has attested that it will never
// promise the process, or the destination that it will never take the promise.
type Disarmed struct{ At time.Time }

func (e Armed) apply(r Record) (Record, error) {
	switch {
	case r.Decision() != DecisionNone:
		return r, nil
	case r.State != StatePrecopy || e.Epoch != r.Epoch:
		return r, outOfPlace(r, e)
	case !r.Options.CanArm():
		return r, fmt.Errorf("%w: arming a dry run or post-copy", ErrOutOfPlace)
	}
	r.Armed = true
	return r, nil
}

func (e Disarmed) apply(r Record) (Record, error) {
	switch {
	case r.Decision() != DecisionNone:
		return r, nil
	case r.Revoked == nil:
		return r, outOfPlace(r, e)
	}
	return r.disarm(e.At), nil
}

// revoke keeps the first proposal to abort until it is known that the process has not moved.
func (e Decided) revoke(r Record) Record {
	if r.Revoked == nil {
		e.At = time.Time{} // that of the Disarmed counts
		r.Revoked = &e
	}
	return r
}

func (r Record) disarm(at time.Time) Record {
	abort := *r.Revoked
	abort.At, r.Revoked = at, nil
	return abort.abort(r)
}

// CanArm reports whether a migration with these options may be [Armed].
func (o Options) CanArm() bool { return !o.Rehearse && !o.Mode.Lazy() }

// MayHaveArrived reports whether the process may be running on the destination although the log does not say so yet.
func (r Record) MayHaveArrived() bool {
	return r.Target == OutcomeOpen && (r.State == StateCommitted || r.State == StatePrecopy && r.Armed)
}
