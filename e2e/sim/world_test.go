package sim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/e2e/sim/seeded"
)

// A world is one schedule. It has no locks: a goroutine has it to itself until it blocks.
type world struct {
	*rand.Rand
	began  time.Time
	story  io.Writer // nil: nobody reads it
	result result

	ctx      context.Context
	end      context.CancelFunc
	all      sync.WaitGroup
	servers  []*server
	hosts    []*host
	programs []*program
	operator *life
	arms     bool // all coordinators are of this release

	routes     map[netip.Addr]*route // nil: no address is routed
	undetoured map[string]bool       // by migration: its route moves in the freeze

	network
	plot
	verdicts
}

// A result is what has come of a schedule.
type result struct {
	Seed      uint64
	Digest    uint64 // of all steps and their times
	Steps     int
	Took      time.Duration
	Faults    map[string]int
	States    map[string]int // of migrations, in the end
	Destroyed int            // processes of which a fault has destroyed the copy that counted
	Violation string
}

func newWorld(seed uint64, story io.Writer) *world {
	w := &world{
		Rand: rand.New(rand.NewPCG(seed, 0)), began: time.Now(), story: story,
		result: result{Seed: seed, Faults: map[string]int{}, States: map[string]int{}},
	}
	w.ctx, w.end = context.WithCancel(context.Background())
	w.cuts, w.verdicts = map[[2]*node]int{}, newVerdicts()
	w.arms = !w.oneIn(4)
	if seed%routedEvery == firstRouted {
		w.routes, w.undetoured = map[netip.Addr]*route{}, map[string]bool{}
	}
	w.operator = (&node{w: w, name: "operator"}).newLife()
	w.addServers("one", "two", "three")
	w.addHosts("host-a", "host-b", "host-c")
	for i := range 1 + w.IntN(4)/3 {
		w.addProgram(100+i, w.hosts[i], w.oneIn(2))
	}
	return w
}

// close ends all that runs, or the bubble says what does not end.
func (w *world) close() result {
	w.result.Took = time.Since(w.began)
	for _, r := range w.records {
		w.result.States[string(r.State)]++
	}
	for _, p := range w.programs {
		if p.harmed && w.where(p) == nil {
			w.result.Destroyed++
		}
	}
	w.over = true
	w.end()
	for _, n := range w.nodes() {
		n.kill()
	}
	w.all.Wait()
	return w.result
}

func (w *world) nodes() (all []*node) {
	for _, s := range w.servers {
		all = append(all, &s.node)
	}
	for _, h := range w.hosts {
		all = append(all, &h.node)
	}
	return all
}

func (w *world) oneIn(n int) bool { return n > 0 && w.IntN(n) == 0 }

func (w *world) upTo(d time.Duration) time.Duration { return 1 + time.Duration(w.Int64N(int64(d))) }

func pick[T any](w *world, all ...T) T { return all[w.IntN(len(all))] }

// sleep reports whether the context has lasted so long.
func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// spawn runs something that is no daemon's.
func (w *world) spawn(f func()) {
	defer seeded.Become(seeded.Become(nil))
	w.all.Go(f)
}

// after does something later. The world is not at rest until then.
func (w *world) after(d time.Duration, f func()) {
	w.pending++
	w.spawn(func() {
		if sleep(w.ctx, d) {
			f()
		}
		w.pending--
	})
}

// tell adds to the story.
func (w *world) tell(who, what string) {
	const prime = 1099511628211 // of FNV
	at, d := time.Since(w.began), w.result.Digest
	for _, c := range []byte(who + what) {
		d = (d ^ uint64(c)) * prime
	}
	w.result.Digest = (d ^ uint64(at)) * prime
	if w.story != nil {
		fmt.Fprintf(w.story, "%11.6f %-8s %s\n", at.Seconds(), who, what)
	}
}

// A node is a machine with one daemon.
type node struct {
	w     *world
	name  string
	life  *life // nil: no daemon runs
	skew  time.Duration
	off   bool
	gone  bool      // for good
	lost  time.Time // when it has lost its power last
	full  int       // reasons for which its disk is
	fails int       // how many of the next tries of its engines or its disk do

	run  func(*life) error // is the daemon, until its life ends
	died func(power bool)  // does to the machine what that does
}

// A life is one run of a daemon.
type life struct {
	*node
	process seeded.Process
	ctx     context.Context
	end     context.CancelFunc
	logger  *slog.Logger
	serves  any // what answers calls; nil: nothing yet
	serving sync.WaitGroup
	stop    func() // is SIGTERM; nil: it is as SIGKILL
}

func (n *node) newLife() *life {
	l := &life{node: n, logger: slog.New(slog.DiscardHandler)}
	l.process.Skew = int64(n.skew)
	l.ctx, l.end = context.WithCancel(n.w.ctx)
	if n.w.story != nil {
		l.logger = slog.New(slog.NewTextHandler(n.w.story, &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
			if a.Key == slog.TimeKey {
				return slog.String("log", n.name)
			}
			return a
		}}))
	}
	return l
}

// start starts the daemon, and again when it ends by itself.
func (n *node) start() {
	if n.life != nil || n.off || n.w.over {
		return
	}
	l := n.newLife()
	n.life = l
	n.w.tell(n.name, "starts")
	n.w.spawn(func() {
		seeded.Become(&l.process)
		err := n.run(l)
		if n.life == l {
			n.w.tell(n.name, fmt.Sprint("ends: ", err))
			n.kill()
			n.w.after(time.Second, n.start)
		}
	})
}

// kill ends the daemon. Its goroutines go on to their ends, but nothing that they do reaches the world any more.
func (n *node) kill() {
	if l := n.life; l != nil {
		n.life = nil
		l.end()
		l.process.Continue()
		n.died(n.off)
		n.w.hangUp(n)
	} else if n.off {
		n.died(true)
	}
}

func (l *life) dead() bool { return l.ctx.Err() != nil }

var errDead = errors.New("the daemon is dead")

// step comes before all that a daemon does to the world. It takes a moment, in which anything can happen.
func (l *life) step(what string) error {
	if l.dead() {
		return errDead
	}
	w := l.w
	w.result.Steps++
	w.tell(l.name, what)
	w.judgeStep()
	w.befall(l.node, what)
	if !sleep(l.ctx, w.upTo(500*time.Microsecond)) || l.dead() {
		return errDead
	}
	return nil
}
