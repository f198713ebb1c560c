package source

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
)

// verifies reports whether memory of the image is compared: if it was asked for, or if
// the tracker may have missed something.
func (m *Migration) verifies() bool { return m.config.Options.Verify || m.mayHaveMissed() }

// mayHaveMissed reports the latter. Huge pages have no soft-dirty bits, and one that was given up keeps its protection.
func (m *Migration) mayHaveMissed() bool {
	return m.host.losesWrites || slices.ContainsFunc(m.image.Processes, func(p image.Process) bool {
		return slices.ContainsFunc(p.Memory.Mappings, func(m image.Mapping) bool { return m.HugePage != 0 && m.Private() })
	})
}

// askCompares finds out whether the destination can hash its memory while this host does, if much may have to be compared.
func (m *Migration) askCompares(ctx context.Context, heard *replies) error {
	if m.config.Checkpoint || !m.config.Options.Verify && !m.host.losesWrites {
		return nil
	}
	if err := m.stream.sender.Message(ctx, wire.KindBarrier, wire.EncodeBarrier(wire.AskCompare)); err != nil {
		return err
	}
	reply, err := heard.await(ctx, wire.Placed, wire.AskCompare)
	m.stream.compares = reply.Compares
	return err
}

// checksums sums the frozen memory that has to be compared.
func (m *Migration) checksums(ctx context.Context) (*wire.Verify, error) {
	v, err := m.memory.ToCompare(m.processes, m.image, m.config.Options.Verify)
	if err != nil {
		return nil, err
	}
	if m.stream.compares {
		runs, err := v.EncodeRuns()
		if err == nil {
			err = m.stream.sender.Message(ctx, wire.KindCompare, runs)
		}
		if err != nil {
			return nil, err
		}
	}
	return v, v.Sum(ctx, m.memory)
}

// maxRepairs bounds how often pages are sent again: a reply names no more than so
// many, and the process waits.
const maxRepairs = 20

// sendAgain sends pages that the destination does not have as they are, as a round
// numbered n, and the state.
func (m *Migration) sendAgain(ctx context.Context, n uint32, runs []wire.Run) error {
	switch m.final.repairs++; {
	case !m.mayHaveMissed() || len(runs) == 0:
		return errors.New("the destination unexpectedly requested a retransmission of pages")
	case m.final.sums == nil || !m.final.sums.Covers(runs):
		return errors.New("the destination requested pages outside the verified ranges")
	case m.final.repairs > maxRepairs:
		return fmt.Errorf("the destination still lacks pages missed by dirty tracking after %d attempts", maxRepairs)
	}
	again := make([]pageserver.Run, len(runs))
	for i, r := range runs {
		again[i] = pageserver.Run{Space: pageserver.SpaceID(r.Space), Range: pageserver.Range{First: pageserver.PageNo(r.First), Pages: r.Pages}}
	}
	began := time.Now()
	none := slices.Values([]pageserver.Run(nil))
	stats, err := m.stream.sender.Round(ctx, pageserver.RoundSpec{N: m.stream.numberRound(), Runs: slices.Values(again), Drops: none, Urgent: true})
	if err != nil {
		return err
	}
	stats.N = n
	m.gauges.mu.Lock()
	m.noteRoundLocked(stats, time.Since(began), true)
	m.gauges.mu.Unlock()
	return m.sendState(ctx, wire.KindState)
}
