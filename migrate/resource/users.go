package resource

import (
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// CheckUsers reports the first thread of an image that is of another user than those that a migration is limited to. The destination
// does not believe the source that there is none.
func (f *Findings) CheckUsers(m *image.Image, o migrate.Options) {
	for i := range m.Processes {
		p := &m.Processes[i]
		for j := range p.Threads {
			if blocker, is := o.Forbids(p.PID, p.Threads[j].Credentials.UIDs[:]); is {
				f.Blockers = append(f.Blockers, blocker)
				return
			}
		}
	}
}
