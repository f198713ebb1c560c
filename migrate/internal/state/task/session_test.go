package task

import (
	"slices"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// The id of a session is taken as long as somebody is in it: its leader, who has ended, could not be made again.
func TestEndedLeader(t *testing.T) {
	for _, session := range []int{7, 8} {
		d := &kind.TreeDump{Findings: &kind.Findings{}, Image: &image.Image{Processes: []image.Process{
			{PID: 7, PPID: 1, SID: 7, PGID: 7, Ended: []image.Ended{{PID: 8, SID: 8, PGID: 8}}},
			{PID: 9, PPID: 1, SID: session, PGID: session},
		}}}
		settleSessions(d)
		blocked := slices.ContainsFunc(d.Blockers, func(f migrate.Finding) bool { return f.Code == migrate.CodeProcessState })
		if blocked != (session == 8) {
			t.Errorf("in session %d: %v", session, d.Blockers)
		}
	}
}
