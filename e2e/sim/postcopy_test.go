package sim

import (
	"context"
	"errors"
	"net"

	"github.com/pagurus-project/pagurus/agent"
	"github.com/pagurus-project/pagurus/migrate"
)

// In post-copy, a copy runs while it lacks pages that only the source's frozen copy has.
// The judge adds to the invariants:
//
//	I5  the frozen copy outlasts the need for it; a process is killed only if that copy was destroyed;
//	    and a migration is DONE only when no page is missing

// withheldPages are left to post-copy by every migration whose mode allows it.
const withheldPages = 4

// The words of a post-copy connection.
const (
	wantPage = iota
	herePage
	pagesGone
	overComplete
	overLost
)

var (
	_ agent.MemoryServer  = (*outgoing)(nil)
	_ agent.MemoryFetcher = target{}
)

// A pager is the destination's state of post-copy. It outlives the agent.
type pager struct {
	copy    *instance // nil until the state has arrived
	state   migrate.PostCopy
	started chan struct{}
	over    chan struct{}
}

func closeOnce(c chan struct{}) {
	if !isClosed(c) {
		close(c)
	}
}

func isClosed(c chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func newPager() *pager { return &pager{started: make(chan struct{}), over: make(chan struct{})} }

// pager returns that of a migration, or one that is over.
func (h *host) pager(migration string) *pager {
	p := h.pagers[migration]
	if p == nil {
		p = newPager()
		close(p.over)
	}
	return p
}

// arm is called when the state has arrived.
func (h *host) arm(migration string, c *instance) {
	if p := h.pagers[migration]; p != nil {
		p.copy, p.state.MissingPages = c, withheldPages
	}
}

// lacking returns the migration for whose pages a copy on this host waits, or "".
func (h *host) lacking(pid int) string {
	for migration, p := range h.pagers {
		if p.copy != nil && p.copy == h.copies[pid] && p.state.MissingPages > 0 {
			return migration
		}
	}
	return ""
}

// mustBeWhole refuses to migrate a process that is still in post-copy, if the agent says so.
func (h *host) mustBeWhole(c agent.SourceConfig) error {
	migration := h.lacking(c.PID)
	if migration == "" {
		return nil
	}
	if !c.Live(migration) && h.lacking(c.PID) == migration {
		h.w.violate("I5: process %d may leave %s while it lacks pages", c.PID, h.name)
	}
	return errors.New("the process is in another migration")
}

func (o *outgoing) ServeMemory(ctx context.Context, conn net.Conn) (migrate.PostCopy, error) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	for {
		word, err := hear(conn)
		switch {
		case err != nil:
			return migrate.PostCopy{}, err
		case word == overComplete:
			return migrate.PostCopy{Pages: withheldPages}, nil
		case word == overLost:
			return migrate.PostCopy{Lost: "pages are missing"}, nil
		}
		if err := o.try("serves a missing page"); err != nil {
			return migrate.PostCopy{}, err
		}
		if word = herePage; o.ours() == nil {
			word = pagesGone
		}
		if err := say(conn, word); err != nil {
			return migrate.PostCopy{}, err
		}
	}
}

func (o *outgoing) HandOver(context.Context) (bool, error) {
	return o.plan.Withheld, o.try("hands over")
}

// judgeDisposal is called before the frozen copy of a migration is killed.
func (w *world) judgeDisposal(migration string, pid int) {
	for _, h := range w.hosts {
		if h.lacking(pid) == migration {
			w.violate("I5: the source of %s is disposed of while %s lacks pages", migration, h.name)
		}
	}
}

func (t target) FetchMemory(ctx context.Context, migration string, conn net.Conn) error {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	p := t.pager(migration)
	select {
	case <-p.started:
	case <-p.over:
	case <-ctx.Done():
		return ctx.Err()
	}
	for !isClosed(p.over) {
		if err := say(conn, wantPage); err != nil {
			return err
		}
		word, err := hear(conn)
		if err == nil {
			err = t.try("places a missing page")
		}
		switch {
		case err != nil:
			return err
		case isClosed(p.over):
		case word == pagesGone:
			t.abandon(migration, p)
		default:
			t.w.result.Faults["post-copy page"]++
			if p.state.MissingPages--; p.state.MissingPages == 0 {
				close(p.over)
			}
		}
	}
	if p.state.Lost != "" {
		return say(conn, overLost)
	}
	return say(conn, overComplete)
}

func (t target) abandon(migration string, p *pager) {
	if isClosed(p.over) {
		return
	}
	close(p.over)
	if p.copy == nil {
		return
	}
	if p.state.Lost = "pages are missing"; t.copies[p.copy.pid] != p.copy {
		return
	}
	for _, h := range t.w.hosts {
		if c := h.copies[p.copy.pid]; c != nil && c.group == migration && c.state == frozen {
			t.w.violate("I5: process %d is killed although %s has its pages", c.pid, h.name)
		}
	}
	t.destroy(p.copy)
}

func (t target) AwaitMemory(ctx context.Context, migration string) (migrate.PostCopy, error) {
	p := t.pager(migration)
	select {
	case <-p.over:
	case <-ctx.Done():
	}
	return p.state, nil
}

func (t target) AbandonMemory(migration string, _ error) error {
	err := t.try("abandons post-copy")
	if err == nil {
		t.abandon(migration, t.pager(migration))
	}
	return err
}

func (t target) ForgetMemory(migration string) error {
	err := t.life.step("forgets post-copy")
	if err == nil {
		t.abandon(migration, t.pager(migration))
		delete(t.pagers, migration)
	}
	return err
}

// judgePostCopy is told of each new version of a record.
func (w *world) judgePostCopy(r migrate.Record) {
	to := w.host(r.To)
	switch p := to.pagers[r.ID]; {
	case p == nil:
	case r.State == migrate.StateDone && p.state.MissingPages > 0:
		w.violate("I5: %s is DONE, and %d pages are missing", r.ID, p.state.MissingPages)
	case r.State == migrate.StateLost && p.copy != nil && to.copies[r.PID] == p.copy:
		w.violate("I5: %s is LOST, and the process is on %s", r.ID, r.To)
	}
}
