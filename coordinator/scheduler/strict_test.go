package scheduler_test

import (
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

func TestLimitReachedInPreflightAborts(t *testing.T) {
	run(t, func(_ *testing.T, x *fixture) {
		x.a.InspectBlockers = []migrate.Code{migrate.CodeDowntimeLimit}
		x.settle(x.create(migrate.Options{Strict: true}), migrate.StateAborted)
	})
}
