package scheduler

// A decision is made while a process stands still, and that is also when there is most to tell: hundreds of watchers would be served
// before it. So readers go one after the other, and while there is a crowd of them they give way to freezes:
//
//	source   ── Converged ──►          ◄── Freeze ──   last rounds   Frozen ... runs again
//	readers                  │◄─ lull ─►                                                  │ go on
//
// Answers that are on their way cannot give way any more, nor can the servers that pass them on: the lull is for those.

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/migrate"
)

const (
	// Readers have 2,000 turns a second.
	turnEvery, turnsAtOnce = 500 * time.Microsecond, 4
	// More than 100 a second, or 50 at once, are a crowd, for crowdLasts.
	fewEvery, fewAtOnce = 10 * time.Millisecond, 50
	crowdLasts          = 2 * time.Second

	lull = 100 * time.Millisecond
	// A freeze is given way to for so long from when it is announced, and then from when it begins.
	mostAnnounced, mostBegun = 350 * time.Millisecond, 150 * time.Millisecond
)

// readers are those who read for clients.
type readers struct {
	turns, few *rate.Limiter
	crowdedAt  atomic.Pointer[time.Time]
}

func newReaders() *readers {
	return &readers{turns: rate.NewLimiter(rate.Every(turnEvery), turnsAtOnce), few: rate.NewLimiter(rate.Every(fewEvery), fewAtOnce)}
}

func (r *readers) crowded() bool {
	at := r.crowdedAt.Load()
	return at != nil && time.Since(*at) < crowdLasts
}

// A freeze is a process that stands still, or is about to, as far as the leader has heard.
type freeze struct {
	begun bool
	over  <-chan struct{} // closed by end
	end   func()
	timer *time.Timer // ends it when it has been given way to for long enough
}

// GiveWay is for who is about to read for a client. It returns when it is his turn; in a crowd, when the processes that stand still
// then run again, which takes half a second at most; or when ctx ends.
func (s *Scheduler) GiveWay(ctx context.Context) {
	if !s.readers.few.Allow() {
		s.readers.crowdedAt.Store(new(time.Now()))
	}
	if s.readers.turns.Wait(ctx) == nil {
		s.AwaitFreezes(ctx)
	}
}

// AwaitFreezes is GiveWay for who has had his turn: one list of hosts is not to take one for each of them.
func (s *Scheduler) AwaitFreezes(ctx context.Context) {
	if !s.readers.crowded() {
		return
	}
	var freezes []freeze
	s.mu.Lock()
	if s.term != nil {
		freezes = slices.Collect(maps.Values(s.term.freezes))
	}
	s.mu.Unlock()
	for _, f := range freezes {
		select {
		case <-f.over:
		case <-ctx.Done():
		}
	}
}

// makeWay has a crowd give way to a freeze that has not begun, and returns after the lull.
func (w *worker) makeWay(ctx context.Context) {
	if w.s.readers.crowded() {
		w.s.mu.Lock()
		w.freezeLocked(false)
		w.s.mu.Unlock()
		wait.Sleep(ctx, lull)
	}
}

// heardOf notes whether the process stands still after what an agent has told, and wakes the watchers.
func (w *worker) heardOf() {
	w.s.mu.Lock()
	defer w.s.mu.Unlock()
	if w.known().Frozen {
		w.freezeLocked(true)
	} else if t := w.s.term; t != nil && t.freezes[w.id].begun { // it runs again, for more rounds
		t.thawLocked(w.id)
	}
	w.s.wakeLocked(w.id)
}

func (w *worker) freezeLocked(begun bool) {
	t := w.s.term
	if t == nil || t.workers[w.id] != w || w.resumed {
		return
	}
	f, known := t.freezes[w.id]
	if !known || begun && !f.begun && !f.timer.Stop() { // or the last rounds have outlasted its announcement
		ctx, end := context.WithCancel(context.Background())
		f = freeze{over: ctx.Done(), end: end, timer: time.AfterFunc(mostAnnounced, end)}
	}
	if begun && !f.begun {
		f.begun = true
		f.timer.Reset(mostBegun)
	}
	t.freezes[w.id] = f
}

func (t *term) thawLocked(id string) {
	if f, ok := t.freezes[id]; ok {
		f.timer.Stop()
		f.end()
		delete(t.freezes, id)
	}
}

// runsAgain reports a record by which the process stands still no longer, if it ever did.
func runsAgain(r migrate.Record) bool {
	return r.Target == migrate.OutcomeRunning || r.Source != migrate.OutcomeOpen
}
