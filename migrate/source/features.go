package source

import (
	"cmp"
	"context"

	"github.com/pagurus-project/pagurus/migrate/wire"
)

// features are what the destination supports.
type features struct {
	wire.Reply
	overlaps bool // it knows wire.KindStateOverlapped
}

// negotiate asks for them. The recorder of a checkpoint has none.
func (m *Migration) negotiate(ctx context.Context, heard *replies) (err error) {
	if m.config.Checkpoint {
		return nil
	}
	f := &m.stream.features
	if f.Reply, err = m.stream.barrier(ctx, heard, wire.AskFeatures); err != nil {
		return err
	}
	if f.overlaps = f.Schema != 0; !f.overlaps {
		compare, err1 := m.stream.barrier(ctx, heard, wire.AskCompare)
		base, err2 := m.stream.barrier(ctx, heard, wire.AskBase)
		listeners, err3 := m.stream.barrier(ctx, heard, wire.AskListeners)
		f.Compares, f.Schema, f.NoQueues, f.HalfOpen = compare.Compares, base.Schema, listeners.NoQueues, listeners.HalfOpen
		err = cmp.Or(err1, err2, err3)
	}
	if !f.Siblings {
		m.dump.Siblings = nil
	}
	m.network.NoQueues, m.network.MovesHalfOpen = f.NoQueues, f.HalfOpen && m.network.Deferred != nil
	return err
}
