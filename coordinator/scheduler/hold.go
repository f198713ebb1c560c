package scheduler

import "github.com/pagurus-project/pagurus/migrate"

// The points of a migration at which a leader can be held (package faultpoint). Before an entry, it has not been proposed; after
// one, it is in the log and no order has followed from it.
const (
	holdBeforeBegin   = "before-begin"
	holdAfterBegin    = "after-begin"
	holdBeforeReserve = "before-reserve" // the destination has reserved, which the log does not say yet
	holdAfterReserve  = "after-reserve"
	holdFrozen        = "frozen"   // which is no entry: this leader alone has heard it
	holdPrepared      = "prepared" // likewise
	holdBeforeCommit  = "before-commit"
	holdAfterCommit   = "after-commit"
	holdBeforeAbort   = "before-abort"
	holdAfterAbort    = "after-abort"
	holdBeforeRelease = "before-release" // the destination has taken an abort
	holdBeforeRunning = "before-running"
	holdAfterRunning  = "after-running"
	holdBeforeEnd     = "before-end" // the source has ended its copy, or taken an abort
	holdAfterEnd      = "after-end"
	holdBeforeForget  = "before-forget"
)

// holdBefore comes to the point before an event's entry, if that has one.
func (s *Scheduler) holdBefore(event migrate.Event) {
	switch e := event.(type) {
	case migrate.Created:
		s.hold(holdBeforeBegin)
	case migrate.PreflightDone:
		s.hold(holdBeforeReserve)
	case migrate.Decided:
		if e.Decision == migrate.DecisionCommit {
			s.hold(holdBeforeCommit)
		} else {
			s.hold(holdBeforeAbort)
		}
	case migrate.TargetSettled:
		s.hold(holdBeforeRelease)
	case migrate.Running:
		s.hold(holdBeforeRunning)
	case migrate.SourceSettled:
		s.hold(holdBeforeEnd)
	case migrate.Forgotten:
		s.hold(holdBeforeForget)
	}
}
