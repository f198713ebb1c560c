package scheduler

import (
	"context"
	"iter"

	"github.com/pagurus-project/pagurus/migrate"
)

// A watcher is woken when there is something new about a migration, once for
// however much came in the meantime.
type watcher struct{ wake chan struct{} }

// Watch returns a channel that receives after each change of a migration, of
// its record, its progress or who leads. stop ends it.
func (s *Scheduler) Watch(id string) (wake <-chan struct{}, stop func()) {
	w := &watcher{wake: make(chan struct{}, 1)}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.watchers[id] == nil {
		s.watchers[id] = map[*watcher]struct{}{}
	}
	s.watchers[id][w] = struct{}{}
	return w.wake, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.watchers[id], w)
		if len(s.watchers[id]) == 0 {
			delete(s.watchers, id)
		}
	}
}

// await returns a migration's record once done reports true for it, or with an error when ctx ends.
func (s *Scheduler) await(ctx context.Context, id string, done func(migrate.Record) bool) (migrate.Record, error) {
	wake, stop := s.Watch(id)
	defer stop()
	for {
		r, _ := s.log.Record(id)
		if done(r) {
			return r, nil
		}
		select {
		case <-wake:
		case <-ctx.Done():
			return r, ctx.Err()
		}
	}
}

func (s *Scheduler) wakeLocked(id string) {
	for w := range s.watchers[id] {
		notify(w.wake)
	}
}

func (s *Scheduler) wakeAllLocked() {
	for id := range s.watchers {
		s.wakeLocked(id)
	}
}

func (s *Scheduler) wake(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.wakeLocked(id)
}

// Migration is the report on one migration, with what only the leader knows.
func (s *Scheduler) Migration(id string) (migrate.Report, bool) {
	r, ok := s.log.Record(id)
	if !ok {
		return migrate.Report{}, false
	}
	return s.overlay(r), true
}

// Migrations yields the reports on the wanted ones behind an ID, oldest first. The log is read in pieces, and goes on meanwhile.
func (s *Scheduler) Migrations(after string, wanted func(*migrate.Record) bool) iter.Seq[migrate.Report] {
	const piece = 32
	return func(yield func(migrate.Report) bool) {
		for records := s.log.After(after, piece); len(records) > 0; records = s.log.After(records[len(records)-1].ID, piece) {
			for i := range records {
				if wanted(&records[i]) && !yield(s.overlay(records[i])) {
					return
				}
			}
		}
	}
}

// Unsettled are the reports on those of which something is left to do or undo, oldest first.
func (s *Scheduler) Unsettled() (reports []migrate.Report) {
	for _, r := range s.log.Unsettled() {
		reports = append(reports, s.overlay(r))
	}
	return reports
}

func (s *Scheduler) overlay(r migrate.Record) migrate.Report {
	report := r.Report()
	if w, err := s.worker(r.ID); err == nil && w != nil {
		return w.known().Overlay(report)
	}
	return report
}

// notify sends without waiting: the receiver looks for itself what is new.
func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Records returns the records of all migrations that the log still has, oldest first.
func (s *Scheduler) Records() []migrate.Record { return s.log.Records() }
