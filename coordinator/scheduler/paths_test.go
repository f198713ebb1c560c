package scheduler

import (
	"slices"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

func TestEarlierHosts(t *testing.T) {
	done := func(from, to string, pid, toPID int) migrate.Record {
		return migrate.Record{From: from, To: to, PID: pid, ToPID: toPID, State: migrate.StateDone}
	}
	records := []migrate.Record{
		done("c", "a", 7, 0), done("a", "b", 7, 8), done("b", "c", 8, 0),
		done("other", "c", 9, 0), done("too-late", "a", 7, 0),
		{From: "aborted", To: "c", PID: 8, State: migrate.StateAborted},
	}
	if got, want := earlierHosts(records, "c", 8), []string{"b", "a", "other"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
