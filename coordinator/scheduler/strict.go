package scheduler

import "github.com/pagurus-project/pagurus/migrate"

// overLimit returns the abort of a strict migration whose preflight has reached the downtime limit.
// It ends as it would in the freeze, and not as a refusal: the process can migrate, and was stopped.
func (f found) overLimit() (migrate.Decided, bool) {
	if len(f.blockers) != 1 || f.blockers[0].Code != migrate.CodeDowntimeLimit {
		return migrate.Decided{}, false
	}
	return migrate.Decided{Decision: migrate.DecisionAbort, Reason: f.blockers[0].Detail + "; " + f.blockers[0].Hint, At: now()}, true
}
