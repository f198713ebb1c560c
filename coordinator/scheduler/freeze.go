package scheduler

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

// A decision is made while a process stands still, and that is also when there is most to tell: hundreds of watchers would be served
// before it. So who only looks gives way, but to each freeze for no longer than mostGivenWay from its beginning.
const mostGivenWay = 100 * time.Millisecond

// A freeze is a process that stands still, as far as the leader has heard.
type freeze struct {
	until time.Time     // it is given way to
	over  chan struct{} // closed when it is
}

// GiveWay returns when the processes that stand still now run again, after 100 ms at the latest, or when ctx ends.
func (s *Scheduler) GiveWay(ctx context.Context) {
	var freezes []freeze
	s.mu.Lock()
	if s.term != nil {
		freezes = slices.Collect(maps.Values(s.term.freezes))
	}
	s.mu.Unlock()
	for _, f := range freezes {
		select {
		case <-f.over:
		case <-time.After(time.Until(f.until)):
		case <-ctx.Done():
		}
	}
}

// told notes whether a worker's process stands still after what an agent has told it, and wakes the watchers.
func (s *Scheduler) told(id string, w *worker) {
	frozen := w.known().Frozen
	s.mu.Lock()
	defer s.mu.Unlock()
	if t := s.term; t != nil && t.workers[id] == w {
		if _, known := t.freezes[id]; !frozen {
			t.thawLocked(id)
		} else if !known {
			t.freezes[id] = freeze{time.Now().Add(mostGivenWay), make(chan struct{})}
		}
	}
	s.wakeLocked(id)
}

func (t *term) thawLocked(id string) {
	if f, ok := t.freezes[id]; ok {
		close(f.over)
		delete(t.freezes, id)
	}
}

// runsAgain reports a record by which the process stands still no longer, if it ever did.
func runsAgain(r migrate.Record) bool {
	return r.Target == migrate.OutcomeRunning || r.Source != migrate.OutcomeOpen
}
