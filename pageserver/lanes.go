package pageserver

import (
	"context"
	"fmt"
	"io"
	"iter"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

// One stream has one writer and one reader, which limits it to what one core can encrypt. Lanes are several
// streams that share the pages of a round. Each has one goroutine at either end for all steps, so a page is
// never handed over. Every lane is a complete stream with its own digests, and ends each round with an
// empty message of kind laneEnd. The caller orders a round relative to anything else that it sends.

const laneEnd = 0

// lanePiecePages is how much a lane takes of a round at a time.
const lanePiecePages = blockPages

// LaneSenders writes lanes. Like a [Sender], it is used by one goroutine at a time, except for Progress.
type LaneSenders struct{ all []*Sender }

// NewLaneSenders is [NewSender] for several connections. They have no bandwidth limit and send no deltas.
func NewLaneSenders[W io.Writer](lanes []W, src Source, codec Codec) *LaneSenders {
	l := &LaneSenders{}
	for _, w := range lanes {
		s := NewSender(w, src, SenderOptions{Workers: 1, Codec: codec})
		s.inline = true
		l.all = append(l.all, s)
	}
	return l
}

// Round is [Sender.Round]. A lane that is faster takes more of the pages.
func (l *LaneSenders) Round(ctx context.Context, spec RoundSpec) (RoundStats, error) {
	start := time.Now()
	runs, stop := share(spec.Runs)
	defer stop()
	stats := make([]RoundStats, len(l.all))
	group, ctx := errgroup.WithContext(ctx)
	for i, s := range l.all {
		own := spec
		if own.Runs = runs; i > 0 {
			own.Drops = nil
		}
		group.Go(func() (err error) {
			if stats[i], err = s.Round(ctx, own); err != nil {
				return err
			}
			return s.Message(ctx, laneEnd, nil)
		})
	}
	err := group.Wait()
	sum := RoundStats{N: spec.N, Blocks: make(map[Codec]uint64), Duration: time.Since(start)}
	var totals roundTotals
	for _, s := range stats {
		sum.add(s.Counters)
		totals.add(roundTotals{digest: s.Digest})
		sum.Missing = append(sum.Missing, s.Missing...)
		for codec, n := range s.Blocks {
			sum.Blocks[codec] += n
		}
	}
	sum.Digest = totals.digest
	return sum, err
}

// Inform gives another sender what the lanes have measured, so that it need not guess the codec for a last round.
// The lanes have shared the link, so its rate is the sum of theirs.
func (l *LaneSenders) Inform(s *Sender) {
	var rate float64
	for _, lane := range l.all {
		lane.chooser.mu.Lock()
		rate += lane.chooser.links[0].rate
		lane.chooser.mu.Unlock()
	}
	from, to := l.all[0].chooser, s.chooser
	from.mu.Lock()
	defer from.mu.Unlock()
	to.mu.Lock()
	defer to.mu.Unlock()
	if from.links[0].rate > 0 {
		to.links[0].rate = rate
		to.rates.prepare, to.rates.cost, to.rates.ratio = from.rates.prepare, from.rates.cost, from.rates.ratio
	}
}

// share returns a sequence that several goroutines may iterate at once. Each piece of the runs goes to one of them.
func share(runs iter.Seq[Run]) (shared iter.Seq[Run], stop func()) {
	if runs == nil {
		return nil, func() {}
	}
	next, stop := iter.Pull(runs)
	var mu sync.Mutex
	var rest Run
	take := func() (piece Run, ok bool) {
		mu.Lock()
		defer mu.Unlock()
		for rest.Pages == 0 {
			if rest, ok = next(); !ok {
				return piece, false
			}
		}
		piece = rest
		piece.Pages = min(rest.Pages, lanePiecePages)
		rest.First, rest.Pages = rest.First+PageNo(piece.Pages), rest.Pages-piece.Pages
		return piece, true
	}
	return func(yield func(Run) bool) {
		for piece, ok := take(); ok && yield(piece); piece, ok = take() {
		}
	}, stop
}

// Progress is the sum of all lanes. l may be nil.
func (l *LaneSenders) Progress() (sum Progress) {
	if l == nil {
		return sum
	}
	for _, s := range l.all {
		sum = sum.Add(s.Progress())
	}
	return sum
}

// Add combines the progress of two streams that number their rounds together.
func (p Progress) Add(other Progress) Progress {
	p.Total.add(other.Total)
	switch {
	case other.N == p.N:
		p.Round.add(other.Round)
	case other.N > p.N:
		p.N, p.Round = other.N, other.Round
	}
	return p
}

// LaneReceivers reads lanes.
type LaneReceivers struct{ all []*Receiver }

// NewLaneReceivers is [NewReceiver] for several connections.
func NewLaneReceivers[R io.Reader](lanes []R, sink Sink) *LaneReceivers {
	l := &LaneReceivers{}
	for _, r := range lanes {
		v := NewReceiver(r, sink, ReceiverOptions{Workers: 1})
		v.inline = true
		l.all = append(l.all, v)
	}
	return l
}

// Round returns when the pages of one round are in place and have passed the checks of all lanes.
// Nothing is read from the lanes between two calls.
func (l *LaneReceivers) Round(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	for i, v := range l.all {
		group.Go(func() error {
			m, err := v.Next(ctx)
			if err == nil && (m.Kind != laneEnd || len(m.Payload) > 0 || v.open) {
				err = fmt.Errorf("%w: a message of kind %d instead of the end of a round", ErrCorrupt, m.Kind)
			}
			if err != nil {
				return fmt.Errorf("connection %d: %w", i+1, err)
			}
			return nil
		})
	}
	return group.Wait()
}
