package lifecycle

import (
	"errors"
	"slices"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/state/afunix"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/stdio"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
	"github.com/pagurus-project/pagurus/migrate/rights"
	"github.com/pagurus-project/pagurus/migrate/unixsock"
)

// Visible is what an [Arrival] makes in file systems before it is decided, and what a machine that fails would leave there. It is
// plain data. As a rule all of it is known before the freeze, which so does not wait for a disk.
type Visible struct {
	Sockets []unixsock.Staged `json:"sockets,omitempty"`
	Logs    []string          `json:"logs,omitempty"`
}

// Foresee tells it of a tree that still runs.
func Foresee(inventory *image.Image, along *stage.Stage, limit *rights.Limit) Visible {
	v := Visible{Logs: stdio.NewLogs(inventory)}
	for i := range inventory.Sockets {
		if s := &inventory.Sockets[i]; afunix.IsBound(s) {
			if staged, err := afunix.StageSocket(s, along, limit); err == nil && len(staged.Dir) > 0 && !file.InMemory(string(staged.Dir)) { // its directory may come along
				v.Sockets = append(v.Sockets, staged)
			}
		}
	}
	return v
}

// Empty reports that there is nothing.
func (v *Visible) Empty() bool { return len(v.Sockets)+len(v.Logs) == 0 }

// Cover has an arrival, of which nothing is made yet, use the directories that were foreseen. It adds what was not, and reports that.
func (v *Visible) Cover(a *Arrival) (grown bool) {
	type place struct{ dir, name string }
	foreseen := make(map[place][]string)
	for _, s := range v.Sockets {
		at := place{string(s.Dir), string(s.Name)}
		foreseen[at] = append(foreseen[at], s.Stage)
	}
	for i := range a.Names {
		s := &a.Names[i].Staged
		at := place{string(s.Dir), string(s.Name)}
		switch stages := foreseen[at]; {
		case len(s.Dir) == 0, a.Names[i].Along: // it has no file, or that goes with what comes along
		case len(stages) > 0:
			s.Stage, foreseen[at] = stages[0], stages[1:]
		case !file.InMemory(string(s.Dir)): // as /run is, of which a boot leaves nothing
			v.Sockets, grown = append(v.Sockets, *s), true
		}
	}
	for _, path := range a.Logs {
		if !slices.Contains(v.Logs, path) {
			v.Logs, grown = append(v.Logs, path), true
		}
	}
	return grown
}

// Discard removes what is there of it. It may be repeated.
func (v *Visible) Discard() error {
	var errs []error
	for _, s := range v.Sockets {
		errs = append(errs, s.Discard())
	}
	return errors.Join(append(errs, stdio.RemoveLogs(v.Logs))...)
}
