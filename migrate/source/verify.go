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

// checksums sums the frozen memory that has to be compared.
func (f *freeze) checksums(ctx context.Context) (*wire.Verify, error) {
	v, err := f.memory.ToCompare(f.processes, f.image, f.config.Options.Verify)
	if err != nil {
		return nil, err
	}
	if f.stream.features.Compares {
		runs, err := v.EncodeRuns()
		if err == nil {
			err = f.stream.sender.Message(ctx, wire.KindCompare, runs)
		}
		if err != nil {
			return nil, err
		}
	}
	return v, v.Sum(ctx, f.memory)
}

// maxRepairs bounds how often pages are sent again: a reply names no more than so
// many, and the process waits.
const maxRepairs = 20

// sendAgain sends pages that the destination does not have as they are, as another
// round, and the state.
func (f *freeze) sendAgain(ctx context.Context, runs []wire.Run) error {
	switch f.repairs++; {
	case !f.mayHaveMissed() || len(runs) == 0:
		return errors.New("the destination unexpectedly requested a retransmission of pages")
	case f.sums == nil || !f.sums.Covers(runs):
		return errors.New("the destination requested pages outside the verified ranges")
	case f.repairs > maxRepairs:
		return fmt.Errorf("the destination still lacks pages missed by dirty tracking after %d attempts", maxRepairs)
	}
	again := make([]pageserver.Run, len(runs))
	for i, r := range runs {
		again[i] = pageserver.Run{Space: pageserver.SpaceID(r.Space), Range: pageserver.Range{First: pageserver.PageNo(r.First), Pages: r.Pages}}
	}
	began := time.Now()
	none := slices.Values([]pageserver.Run(nil))
	stats, err := f.stream.sender.Round(ctx, pageserver.RoundSpec{N: f.stream.numberRound(), Runs: slices.Values(again), Drops: none, Urgent: true})
	if err != nil {
		return err
	}
	f.round++
	stats.N = f.round
	f.gauges.mu.Lock()
	f.noteRoundLocked(stats, time.Since(began), true)
	f.gauges.mu.Unlock()
	return f.sendState(ctx, wire.KindState)
}
