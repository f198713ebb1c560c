package source

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/format/undo"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/postcopy"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/precopy"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
)

// preparePostCopy creates the server if the mode allows post-copy.
func (m *Migration) preparePostCopy() {
	if o := &m.config.Options; o.Mode.Lazy() && !m.config.Checkpoint {
		m.plan.PostCopy = &undo.PostCopy{Compress: string(o.Compress), BandwidthBytes: o.BandwidthBytes}
		m.offerMemory()
	}
}

// offerMemory lets the server read the memory that the undo journal lists.
func (m *Migration) offerMemory() {
	planned := m.plan.PostCopy
	if planned == nil {
		return
	}
	if m.server == nil {
		codec, _ := pageserver.ParseCodec(planned.Compress) // the options are valid
		m.server = postcopy.NewServer(codec, planned.BandwidthBytes)
	}
	spaces := make(map[pageserver.SpaceID]io.ReaderAt)
	for _, withheld := range planned.Spaces {
		if p := m.processes.Find(withheld.PID); p != nil {
			spaces[pageserver.SpaceID(withheld.Space)] = p.Mem
		}
	}
	m.server.Offer(spaces)
}

// withdrawMemory is called before the processes run again or are killed.
func (m *Migration) withdrawMemory() {
	if m.server != nil {
		m.server.Offer(nil)
	}
}

// ServeMemory answers the requests of the destination's Host.FetchMemory until that reports
// the outcome of post-copy, and closes the connection. In the modes hybrid and post-copy,
// it must be called concurrently with Run, and again after an error. It also works after Recover.
func (m *Migration) ServeMemory(ctx context.Context, conn net.Conn) (migrate.PostCopy, error) {
	if m.server == nil {
		return migrate.PostCopy{}, errors.Join(errors.New("the migration does not use post-copy"), conn.Close())
	}
	return m.server.Serve(ctx, conn)
}

// HandOver forwards the tree's packets once the process runs at the destination. It reports
// whether pages were left to post-copy; if so, Dispose must wait until that is over.
func (m *Migration) HandOver(ctx context.Context) (withheld bool, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.phase != phaseActive || m.plan.PostCopy == nil || len(m.plan.PostCopy.Spaces) == 0 {
		return false, nil
	}
	m.network.EndOrphans()
	if err := m.workload.forwardHeld(ctx); err != nil {
		return true, err
	}
	if err := m.network.ForwardStaying(ctx); err != nil {
		return true, err
	}
	m.network.Silence() // the copy's sockets stay open until Dispose
	return true, nil
}

// awaitServer makes sure, before the freeze, that missing pages can be requested.
func (m *Migration) awaitServer(ctx context.Context) error {
	if m.server == nil {
		return nil
	}
	select {
	case <-m.server.Ready():
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(greetingTimeout):
		return fmt.Errorf("the destination did not accept the post-copy connection within %v", greetingTimeout)
	}
}

// scheduleFinal decides which pages are sent in the freeze.
func (m *Migration) scheduleFinal(s *precopy.Survey) error {
	m.gauges.mu.Lock()
	fits := m.gauges.pace.Fits(s.Pages()*image.PageSize + m.memory.PendingBytes())
	m.gauges.mu.Unlock()
	if !fits {
		m.switchToPostCopy()
	}
	if !m.converge.lazy || postcopy.MemoryFile(m.image) != "" { // opened since the preflight, which refuses it
		m.memory.SendAll(s)
		return nil
	}
	needed, err := m.neededAtOnce()
	if err != nil {
		return fmt.Errorf("finding the pages that post-copy cannot supply: %w", err)
	}
	m.memory.Withhold(s, needed, true)
	return nil
}

// sendMissing tells the destination which pages the final round has withheld.
func (m *Migration) sendMissing(ctx context.Context) error {
	missing := m.memory.Missing()
	if len(missing) == 0 {
		return nil
	}
	planned := *m.plan.PostCopy
	planned.Spaces = nil
	for i, p := range m.processes {
		if space := m.image.Processes[i].Memory.Space; missing[pageserver.SpaceID(space)] != nil && !p.Shares.Memory() {
			planned.Spaces = append(planned.Spaces, undo.WithheldSpace{Space: space, PID: p.PID})
		}
	}
	m.plan.PostCopy = &planned
	m.offerMemory()
	return m.stream.sender.Message(ctx, wire.KindMissing, missing.Encode())
}

// planPostCopy journals the withheld memory, while the destination restores the process.
func (m *Migration) planPostCopy() error {
	if m.plan.PostCopy == nil || len(m.plan.PostCopy.Spaces) == 0 {
		return nil
	}
	return m.save()
}
