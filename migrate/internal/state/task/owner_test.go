package task

import (
	"testing"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
)

// Signals for a process group follow it, also where its leader stays behind; those for somebody else are in the way.
func TestOwnersAreThere(t *testing.T) {
	const thread, process, group = 0, 1, file.OwnerGroup
	for _, tt := range []struct {
		typ, id int
		want    int // its id there; 0: nobody there
	}{
		{process, 12, 12},
		{thread, 13, 13},
		{thread, 14, 0},
		{process, 15, 15}, // has ended
		{process, 10, 0},
		{group, 10, 12}, // that of the first process, which another one leads
		{group, 15, 15}, // whose leader has ended
		{group, 11, 0},
	} {
		owner := &image.Owner{Type: tt.typ, ID: tt.id}
		d := &kind.TreeDump{Findings: &kind.Findings{}, Image: &image.Image{
			Processes: []image.Process{
				{PID: 12, PPID: 1, SID: 10, PGID: 10, Threads: []image.Thread{{TID: 12}, {TID: 13}}, Ended: []image.Ended{{PID: 15, SID: 10, PGID: 15}}},
				{PID: 16, PPID: 12, SID: 10, PGID: 15, Threads: []image.Thread{{TID: 16}}},
			},
			Files: []image.File{{Owner: owner}},
		}}
		settleSessions(d)
		if there := file.IsThere(d, owner); there != (tt.want != 0) || there && owner.ID != tt.want {
			t.Errorf("%d of type %d becomes %d, and is there: %t", tt.id, tt.typ, owner.ID, there)
		}
	}
}
