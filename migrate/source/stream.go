package source

import (
	"context"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
)

// A stream is the page connection to the destination.
type stream struct {
	conn       net.Conn
	sender     *pageserver.Sender
	streamed   uint32              // rounds of the sender so far
	ahead      pageserver.Counters // sent before the layout of the current round
	trip       time.Duration       // round-trip time
	features   features
	codec      pageserver.Codec
	triedLanes bool
	laneCount  int
	lanes      atomic.Pointer[pageserver.LaneSenders]
	base       *image.Base // that the destination holds too; may be nil
}

// barrier waits until all that was sent is in its place. n is the number of a round, or a question.
func (s *stream) barrier(ctx context.Context, heard *replies, n uint32) (wire.Reply, error) {
	if err := s.sender.Message(ctx, wire.KindBarrier, wire.EncodeBarrier(n)); err != nil {
		return wire.Reply{}, err
	}
	return heard.await(ctx, wire.Placed, n)
}

// awaitPlaced ends round n.
func (s *stream) awaitPlaced(ctx context.Context, heard *replies, n uint32) error {
	_, err := s.barrier(ctx, heard, n)
	return err
}

// numberRound numbers the rounds of the page stream, of which one of ours may take several.
func (s *stream) numberRound() uint32 {
	s.streamed++
	return s.streamed - 1
}

// sendAhead transfers pages that count towards the next round.
func (s *stream) sendAhead(ctx context.Context, runs []pageserver.Run) error {
	_, err := s.sendPart(ctx, pageserver.RoundSpec{Runs: slices.Values(runs)})
	return err
}

func (s *stream) sendPart(ctx context.Context, spec pageserver.RoundSpec) (pageserver.RoundStats, error) {
	spec.N = s.numberRound()
	stats, err := s.sender.Round(ctx, spec)
	s.ahead.Pages += stats.Pages
	s.ahead.Bytes += stats.Bytes
	s.ahead.WireBytes += stats.WireBytes
	return stats, err
}
