package group

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/target"
)

// An Incoming is the [engine.Incoming] of a group. Set its fields once the members are reserved or recovered.
type Incoming struct {
	Members []engine.Incoming
	Names   []string
	Order   []int // in which the members are started

	barrier  atomic.Pointer[barrier] // of the running call of Receive or Commit
	ran      []*engine.Ran           // the members whose Commit has returned a result
	released map[int]bool            // the members that Release has removed
}

var errNeverRan = errors.New("the skeleton of another container was killed")

// Meet is the target.Meet of one member.
func (g *Incoming) Meet(ctx context.Context, member int, stage target.Stage) (whole bool, err error) {
	if err = g.barrier.Load().wait(ctx, stage, member, nil); errors.Is(err, errNeverRan) {
		return false, nil
	}
	return err == nil, err
}

// PID implements [engine.Incoming], as do the following methods.
func (g *Incoming) PID() int { return g.Members[0].PID() }

func (g *Incoming) Receive(ctx context.Context, conn net.Conn, prepared func() error) error {
	streams, err := split(ctx, conn, len(g.Members), false)
	if err != nil {
		return err
	}
	b := newBarrier(len(g.Members))
	g.barrier.Store(b)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var receiving errgroup.Group
	for i, member := range g.Members {
		receiving.Go(func() error {
			defer context.AfterFunc(ctx, func() {
				b.fail(context.Cause(ctx))
				streams[i].Close() // wakes an engine that waits for the source
			})()
			err := member.Receive(ctx, streams[i], func() error { return b.wait(ctx, "prepared", i, prepared) })
			if err != nil {
				err = fmt.Errorf("container %s: %w", g.Names[i], err)
				time.AfterFunc(reasonTimeout, func() { cancel(err) })
			}
			return err
		})
	}
	return receiving.Wait()
}

// reasonTimeout is how long the source has to read why one member has failed, and to hang up. Otherwise it would report that the others' streams were closed.
const reasonTimeout = 2 * time.Second

// Commit thaws no member unless all skeletons are intact. Only a crash between two thaws can leave a part of the group running.
func (g *Incoming) Commit(ctx context.Context, announce func()) (engine.Ran, error) {
	b := newBarrier(len(g.Members))
	g.barrier.Store(b)
	if g.ran == nil {
		g.ran = make([]*engine.Ran, len(g.Members))
	}
	var announced atomic.Int64
	announce = sync.OnceFunc(announce)
	err := all(len(g.Members), func(i int) error {
		if g.released[i] {
			b.leave(i)
			g.ran[i] = &engine.Ran{NeverRan: true}
			return nil
		}
		ran, err := g.Members[i].Commit(ctx, func() {
			if announced.Add(1) == int64(len(g.Members)) {
				announce()
			}
		})
		if err != nil && !ran.NeverRan {
			b.fail(err)
		}
		if g.Left(i, ran); err != nil {
			return fmt.Errorf("container %s: %w", g.Names[i], err)
		}
		g.ran[i] = &ran
		return nil
	})
	if err != nil {
		return engine.Ran{}, err
	}
	return g.sum(), nil
}

// Left tells the group that a member's engine has finished its commit, before the manager's slower steps.
func (g *Incoming) Left(member int, ran engine.Ran) {
	if ran.NeverRan {
		g.barrier.Load().fail(errNeverRan)
	}
	g.barrier.Load().leave(member)
}

func (g *Incoming) sum() (sum engine.Ran) {
	sum.NeverRan = !slices.ContainsFunc(g.ran, func(r *engine.Ran) bool { return !r.NeverRan })
	var lost, others []string
	for i, r := range g.ran {
		sum.Cgroups = append(sum.Cgroups, r.Cgroups...)
		if r.Downtime > sum.Downtime {
			sum.Downtime, sum.PhasesMS = r.Downtime, r.PhasesMS
		}
		switch text, serious := strings.CutPrefix(r.Detail, migrate.LossPrefix); {
		case r.NeverRan && !sum.NeverRan:
			lost = append(lost, "container "+g.Names[i]+", which was killed before it ran")
		case serious:
			lost = append(lost, "container "+g.Names[i]+": "+text)
		case text != "":
			others = append(others, "container "+g.Names[i]+": "+text)
		}
	}
	if sum.Detail = joinTexts(append(lost, others...)); len(lost) > 0 {
		sum.Detail = migrate.LossPrefix + sum.Detail
	}
	sum.Detail = migrate.Clip(sum.Detail, 1000)
	return sum
}

// Release goes backwards through the order in which the members were started. If some have run, it removes the
// others and returns [engine.ErrThawed].
func (g *Incoming) Release(ctx context.Context) (thawed error) {
	g.released = make(map[int]bool)
	for _, i := range slices.Backward(g.Order) {
		switch err := g.Members[i].Release(ctx); {
		case errors.Is(err, engine.ErrThawed):
			thawed = err
		case err != nil:
			return err
		default:
			g.released[i] = true
		}
	}
	return thawed
}

// FetchMemory is that of [engine.MemoryFetcher] for a group.
func FetchMemory(ctx context.Context, f engine.MemoryFetcher, migration string, members int, conn net.Conn) error {
	defer conn.Close()
	streams, err := split(ctx, conn, members, false)
	if err != nil {
		return err
	}
	return together(ctx, members, func(ctx context.Context, i int) error {
		return f.FetchMemory(ctx, engine.MemberID(migration, i), streams[i])
	})
}

// AwaitMemory is that of [engine.MemoryFetcher] for a group.
func AwaitMemory(ctx context.Context, f engine.MemoryFetcher, migration string, members int) (migrate.PostCopy, error) {
	each := make([]migrate.PostCopy, members)
	err := all(members, func(i int) (err error) {
		each[i], err = f.AwaitMemory(ctx, engine.MemberID(migration, i))
		return err
	})
	return sumPostCopy(each), err
}
