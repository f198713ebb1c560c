package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/migrate"
)

// request asks the leader until there is an answer, as migratectl does.
func (w *world) request(name string, ask func(context.Context, *coordinator) error) (err error) {
	w.pending++
	defer func() { w.pending-- }()
	for pause := time.Duration(1); sleep(w.ctx, pause); pause = 500 * time.Millisecond {
		leader, _ := w.leader()
		if leader == nil {
			continue
		}
		ctx, cancel := context.WithTimeout(w.ctx, 10*time.Second)
		_, err = w.operator.call(ctx, &leader.node, name, func(ctx context.Context, there *life) (any, error) {
			return nil, ask(ctx, there.serves.(*coordinator))
		})
		cancel()
		if err == nil || errors.Is(err, scheduler.ErrTooLate) {
			return err
		}
	}
	return w.ctx.Err()
}

// setUp starts all daemons and gives the programs their addresses.
func (w *world) setUp() {
	for _, n := range w.nodes() {
		n.start()
	}
	_ = w.request("status", func(context.Context, *coordinator) error { return nil })
	for _, p := range w.programs {
		if p.address.IsValid() {
			_ = w.request("address add", func(ctx context.Context, c *coordinator) error {
				_, err := c.keeper.Add(ctx, p.address, w.where(p).name)
				if err == nil && w.routes != nil {
					err = errors.Join(c.setAddressHook(ctx), c.router.Reconcile(ctx, p.address.Addr()))
				}
				return err
			})
		}
	}
}

// where is the host on which a program runs; nil: none.
func (w *world) where(p *program) *host {
	for _, h := range w.hosts {
		if c := h.copies[p.pid]; c != nil && c.state == running {
			return h
		}
	}
	return nil
}

// move returns the migration's id when it is written down.
func (w *world) move(p *program, from, to *host, o migrate.Options) (id string) {
	w.keys++
	m := scheduler.Move{PID: p.pid, From: from.name, To: to.name, Options: o, Key: fmt.Sprint(w.keys)}
	_ = w.request("move", func(ctx context.Context, c *coordinator) error {
		r, err := c.scheduler.Create(ctx, m)
		if err == nil {
			id = r.ID
		}
		return err
	})
	return id
}

// operate moves programs about, and does not always wait until that is over.
func (w *world) operate() {
	for range 1 + w.IntN(3) {
		p := pick(w, w.programs...)
		from := w.where(p)
		if from == nil {
			from = pick(w, w.hosts...)
		}
		to := pick(w, slices.DeleteFunc(slices.Clone(w.hosts), func(h *host) bool { return h == from })...)
		id := w.move(p, from, to, migrate.Options{Rehearse: w.oneIn(10), Mode: pick(w, "", "", migrate.ModePostCopy)})
		if w.oneIn(3) {
			sleep(w.ctx, w.upTo(60*time.Millisecond))
			continue
		}
		for pause := 10 * time.Millisecond; !w.records[id].State.Final() && pause < 10*time.Second; pause *= 2 {
			sleep(w.ctx, pause)
			w.fenceLost()
		}
	}
}

func (w *world) cancel(*node, time.Duration) bool {
	if len(w.ids) == 0 {
		return false
	}
	id := w.ids[len(w.ids)-1]
	w.after(1, func() {
		err := w.request("cancel", func(ctx context.Context, c *coordinator) error {
			_, err := c.scheduler.Cancel(ctx, id, "somebody")
			return err
		})
		if state := w.records[id].State; !w.over && (err == nil && state != migrate.StateAborted || w.records[id].Decision() == migrate.DecisionNone) {
			w.violate("to cancel %s says %v, and it is %s", id, err, state)
		}
	})
	return true
}

// fenceLost vouches for hosts that have lost their power, and with it all that they had of a migration that waits for them.
func (w *world) fenceLost() {
	for _, id := range w.ids {
		for _, side := range []migrate.Side{migrate.SideSource, migrate.SideTarget} {
			r := w.records[id]
			h := w.host(r.Host(side))
			remembers := h.journal["migrations/"+id+"-"+string(side)+".json"] != nil
			if r.Awaits(side) && !remembers && (h.off || h.lost.After(w.created[id])) {
				w.fence(id, h)
			}
		}
	}
}

func (w *world) fence(id string, h *host) {
	w.result.Faults["fence"]++
	_ = w.request("fence", func(ctx context.Context, c *coordinator) error {
		_, err := c.scheduler.Fence(ctx, id, h.name, "somebody")
		return err
	})
}
