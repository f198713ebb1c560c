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
	paused     time.Duration       // for how long the last round yielded the CPU
	compares   bool                // the destination knows wire.KindCompare
	codec      pageserver.Codec
	askedLanes bool
	laneCount  int
	lanes      atomic.Pointer[pageserver.LaneSenders]
	base       *image.Base // that the destination holds too; may be nil
}

// awaitPlaced waits until all that was sent up to now, in round n at last, is in its place.
func (s *stream) awaitPlaced(ctx context.Context, heard *replies, n uint32) error {
	if err := s.sender.Message(ctx, wire.KindBarrier, wire.EncodeBarrier(n)); err != nil {
		return err
	}
	_, err := heard.await(ctx, wire.Placed, n)
	return err
}

// numberRound numbers the rounds of the page stream, of which one of ours may take several.
func (s *stream) numberRound() uint32 {
	s.streamed++
	return s.streamed - 1
}

// sendAhead transfers pages that count towards the next round.
func (s *stream) sendAhead(ctx context.Context, runs []pageserver.Run) error {
	stats, err := s.sender.Round(ctx, pageserver.RoundSpec{N: s.numberRound(), Runs: slices.Values(runs)})
	s.ahead.Pages += stats.Pages
	s.ahead.Bytes += stats.Bytes
	s.ahead.WireBytes += stats.WireBytes
	return err
}
