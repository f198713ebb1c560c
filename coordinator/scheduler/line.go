package scheduler

import (
	"context"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

// Rules are what operators have said about migrations. Their methods must not block.
type Rules interface {
	// Queue says which of the migrations that have not begun do not now, by their ids, given those that have and are not decided.
	Queue(waiting, begun []migrate.Record) map[string]Verdict
	// Vet returns the blockers of a migration whose tree preflight has found to be this: it may be another than when it was asked for.
	Vet(r migrate.Record, tree []migrate.Process) []migrate.Finding
}

// A Verdict keeps a migration from beginning.
type Verdict struct {
	Wait     string            // for what
	Blockers []migrate.Finding // or else: why it is refused
}

// reconsiderEvery is how soon the rules are asked again, which may have changed, or whose hour may have come.
const reconsiderEvery = time.Second

// A line is the migrations of one term that are not decided. Whose turn has come is not in the log: a new leader gives turns anew to
// those whose preflight is not over.
type line struct {
	log   Log
	rules Rules

	judging  sync.Mutex
	begun    map[string]bool // of each
	verdicts map[string]Verdict
	judged   time.Time // when those were asked for

	// The log tells of a decision while a process stands still, and is not to wait for who judges.
	mu    sync.Mutex
	news  map[string]bool // migrations that have changed since
	moved chan struct{}   // closed then, and replaced
}

func newLine(log Log, rules Rules) *line {
	return &line{log: log, rules: rules, begun: map[string]bool{}, news: map[string]bool{}, moved: make(chan struct{})}
}

func (l *line) changed(r migrate.Record) {
	if l.rules == nil || r.State == migrate.StateCommitted { // who waits for its room can do so until the process runs
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.news[r.ID] = true
	close(l.moved)
	l.moved = make(chan struct{})
}

// verdict returns what keeps a migration from beginning, and a channel that is closed when that may have changed.
func (l *line) verdict(id string) (v Verdict, kept bool, moved <-chan struct{}) {
	l.judging.Lock()
	defer l.judging.Unlock()
	l.mu.Lock()
	news, moved := l.news, l.moved
	l.news = map[string]bool{}
	l.mu.Unlock()
	for id := range news {
		if !l.begun[id] {
			l.begun[id] = false
		}
	}
	if l.rules != nil && (len(news) > 0 || time.Since(l.judged) >= reconsiderEvery) {
		l.judgeLocked()
	}
	v, kept = l.verdicts[id]
	return v, kept, moved
}

func (l *line) judgeLocked() {
	var waiting, begun []migrate.Record
	for id, has := range l.begun {
		switch r, ok := l.log.Record(id); {
		case !ok || r.Decision() != migrate.DecisionNone:
			delete(l.begun, id)
		case has || r.State != migrate.StatePending:
			begun = append(begun, r)
		default:
			waiting = append(waiting, r)
		}
	}
	l.verdicts, l.judged = l.rules.Queue(waiting, begun), time.Now()
	for _, r := range waiting {
		_, kept := l.verdicts[r.ID]
		l.begun[r.ID] = !kept
	}
}

// awaitTurn returns when preflight is to begin, or is not: the migration was cancelled or refused meanwhile.
func (w *worker) awaitTurn(ctx context.Context) (begins bool, err error) {
	defer w.waiting("")
	for {
		v, kept, moved := w.line.verdict(w.id)
		switch r, _ := w.s.log.Record(w.id); {
		case r.State != migrate.StatePending:
			return false, nil
		case !kept:
			return true, nil
		case len(v.Blockers) > 0:
			return false, w.write(ctx, migrate.PreflightDone{Blockers: v.Blockers, At: now()})
		}
		w.update(func(a *migrate.Attempt) { a.Waiting = v.Wait })
		select {
		case <-moved:
		case <-time.After(reconsiderEvery):
		case <-ctx.Done():
			return false, ctx.Err()
		}
	}
}
