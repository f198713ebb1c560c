package httpapi

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

// The first release's client exits with 0 unless a tree stays. The second one's looks for a moved tree with a reason.
func TestLostTreeFailsLegacyDrain(t *testing.T) {
	moved := migrate.DrainedTree{PID: 7, State: migrate.TreeMoved}
	lost := migrate.DrainedTree{PID: 8, State: migrate.TreeMoved, Why: "the source copy was killed"}
	for _, tt := range []struct {
		agent   string
		trees   []migrate.DrainedTree
		staying int
	}{
		{"Go-http-client/1.1", []migrate.DrainedTree{moved, lost}, 1},
		{"Go-http-client/2.0", []migrate.DrainedTree{lost}, 1},
		{"Go-http-client/2.0", []migrate.DrainedTree{moved}, 0},
		{"pagurus", []migrate.DrainedTree{lost}, 0},
		{"curl/8.0", []migrate.DrainedTree{lost}, 0},
	} {
		who := requester{legacy: isLegacyClient(&http.Request{Header: http.Header{"User-Agent": {tt.agent}}})}
		d := who.forLegacyClient(migrate.Drain{State: migrate.DrainDone, Trees: tt.trees})
		if d.Count(migrate.TreeStays) != tt.staying || !slices.Equal(d.Trees[:len(d.Trees)-tt.staying], tt.trees) {
			t.Errorf("%s gets %+v for %+v", tt.agent, d.Trees, tt.trees)
		}
		if last := d.Trees[len(d.Trees)-1]; tt.staying > 0 && (last.PID != lost.PID || !strings.Contains(last.Why, lost.Why)) {
			t.Errorf("%s gets the staying tree %+v", tt.agent, last)
		}
	}
}

func TestIncompleteTreeFailsLegacyDrain(t *testing.T) {
	d := migrate.Drain{State: migrate.DrainDone, SafeToReboot: true, Findings: []migrate.TreeFindings{{PID: 7, Incomplete: true}}}
	if got := (requester{legacy: true}).forLegacyClient(d); got.SafeToReboot || got.Count(migrate.TreeStays) != 1 {
		t.Errorf("a legacy client gets %+v", got)
	}
}
