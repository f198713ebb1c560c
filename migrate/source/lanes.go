package source

import (
	"context"
	"fmt"
	"io"
	"runtime"

	"github.com/pagurus-project/pagurus/migrate/internal/memory/precopy"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
)

const (
	// lanePages is the size from which a round is worth several connections.
	lanePages = 32 << 20 / pageserver.PageSize
	// smallPages is the size up to which it is not even worth several goroutines.
	smallPages = 64
)

// openLanes opens further page connections before the layout of the first large round, if both agents have them.
func (m *Migration) openLanes(ctx context.Context, s *precopy.Survey) {
	conn, can := m.stream.conn.(wire.LaneConn)
	n := min(m.stream.features.Lanes, runtime.GOMAXPROCS(0), wire.MaxLanes)
	if !can || n < 2 || m.stream.triedLanes || s.Pages() < lanePages || m.config.Options.BandwidthBytes != 0 || m.memory.Deltas != nil {
		return
	}
	m.stream.triedLanes = true
	lanes, err := conn.Lanes(ctx, n)
	if err != nil {
		return // one connection does it, too
	}
	for _, lane := range lanes {
		go func() { _, _ = io.Copy(io.Discard, lane) }() // it takes the acknowledgements, until the stream is closed
	}
	m.stream.laneCount = n
	m.stream.lanes.Store(pageserver.NewLaneSenders(lanes, m.memory, m.stream.codec))
}

// sendRound sends a round's pages on the lanes if it is large. The last one stays on the stream, behind its state.
func (s *stream) sendRound(ctx context.Context, spec pageserver.RoundSpec, pages uint64) (pageserver.RoundStats, error) {
	lanes := s.lanes.Load()
	if lanes == nil || spec.Urgent || pages < lanePages {
		spec.Small = pages <= smallPages
		return s.sender.Round(ctx, spec)
	}
	if err := s.sender.Message(ctx, wire.KindLanes, []byte{byte(s.laneCount)}); err != nil {
		return pageserver.RoundStats{}, err
	}
	stats, err := lanes.Round(ctx, spec)
	lanes.Inform(s.sender)
	if err != nil {
		err = fmt.Errorf("sending pages over %d connections: %w", s.laneCount, err)
	}
	return stats, err
}

// progress is that of the stream and its lanes. Any goroutine may call it.
func (s *stream) progress() pageserver.Progress {
	return s.sender.Progress().Add(s.lanes.Load().Progress())
}
