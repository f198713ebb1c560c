package target

import (
	"context"
	"fmt"
	"sync"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
)

// The source may send its state ahead of the last pages. Files and sockets are then restored while the pages arrive.

// receiveLastPages places pages in the background until s.awaitPages or stop is called.
func (s *Shell) receiveLastPages(ctx context.Context, receiver *pageserver.Receiver) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var receiving sync.WaitGroup
	var next pageserver.Message
	var err error
	receiving.Go(func() { next, err = receiver.Next(ctx) })
	s.awaitPages = sync.OnceValue(func() error {
		if receiving.Wait(); err != nil {
			return fmt.Errorf("receiving pages: %w", err)
		}
		if next.Kind != wire.KindPagesEnd {
			return fmt.Errorf("unexpected message of kind %d", next.Kind)
		}
		return s.memory.settle(ctx)
	})
	return func() {
		cancel()
		receiving.Wait()
	}
}

// completeMemory waits for the last pages, and then adapts the memory to this kernel.
func (s *Shell) completeMemory(ctx context.Context, m *image.Image) error {
	if err := s.awaitPages(); err != nil {
		return err
	}
	for i, p := range s.builder.processes {
		if s.builder.otherKernel() && !p.shares.Memory() {
			if err := s.builder.redirect(ctx, p, &m.Processes[i].Memory); err != nil {
				return fmt.Errorf("redirecting process %d to this kernel's vDSO: %w", p.PID(), err)
			}
		}
	}
	return nil
}
