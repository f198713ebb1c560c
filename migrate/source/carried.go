package source

import (
	"context"
	"time"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/wire"
)

// askTimeout is how long the destination may take to compare its files with those of the tree, which it may have to read.
const askTimeout = time.Minute

// mayAsk has the dump ask the destination, as long as the context allows. A checkpoint has no files.
func (m *Migration) mayAsk(ctx context.Context, heard *replies) {
	if !m.config.Checkpoint {
		m.dump.Ask = m.askFiles(ctx, heard)
	}
}

// askFiles asks the destination which files it lacks. Nothing else is sent meanwhile.
func (m *Migration) askFiles(ctx context.Context, heard *replies) func(*image.Needs) ([]bool, error) {
	return func(n *image.Needs) ([]bool, error) {
		allowed := askTimeout
		if n.Frozen { // it reads no large ones then
			allowed = silenceTimeout
		}
		ctx, cancel := context.WithTimeout(ctx, allowed)
		defer cancel()
		payload, err := n.Encode()
		if err != nil {
			return nil, err
		}
		if err := m.stream.sender.Message(ctx, wire.KindNeeds, payload); err != nil {
			return nil, err
		}
		reply, err := heard.await(ctx, wire.Lacking, 0)
		return reply.Lacks, err
	}
}
