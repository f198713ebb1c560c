package source

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/precopy"
	"github.com/pagurus-project/pagurus/migrate/internal/state/anon"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/mirror"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
)

// sendFinal sends the final round and the state. It returns when the state was sent, and how long the pages took.
// Where it can, it sends the state first, so that the destination restores while the pages are transferred.
func (m *Migration) sendFinal(ctx context.Context, s *precopy.Survey, n uint32, found time.Time) (sent time.Time, sending time.Duration, err error) {
	m.memory.Frozen = true
	if err := m.sendDatabases(ctx); err != nil {
		return sent, 0, err
	}
	ahead := m.stream.base != nil && !m.verifies() && m.server == nil && m.storage.mirror == nil &&
		!slices.ContainsFunc(m.image.Files, func(f image.File) bool { return f.Inotify != nil }) // events keep arriving
	if err = m.sendLayout(ctx, s, true); err == nil && ahead {
		err = m.sendState(ctx, wire.KindStateAhead)
		sent = time.Now()
	}
	if err == nil {
		sending, err = m.sendFinalPages(ctx, s, n, found)
	}
	if err != nil {
		return sent, 0, err
	}
	if ahead {
		return sent, sending, m.stream.sender.Message(ctx, wire.KindPagesEnd, nil)
	}
	if err = m.sendMissing(ctx); err == nil {
		err = m.sendState(ctx, wire.KindState)
	}
	return time.Now(), sending, err
}

// sendFinalPages sends the pages of the final round and returns how long that took.
func (m *Migration) sendFinalPages(ctx context.Context, s *precopy.Survey, n uint32, found time.Time) (time.Duration, error) {
	stats, err := m.sendPages(ctx, s, n, true)
	if err != nil {
		return 0, err
	}
	if len(stats.Missing) > 0 && mirror.Owns(stats.Missing[0].Space) {
		return 0, errors.New("another process renamed or removed a carried file during the freeze; stop that process and try again")
	}
	if len(stats.Missing) > 0 { // nothing is unmapped any more
		return 0, fmt.Errorf("cannot read %d memory pages, starting at page %#x; check that proc_mem.force_override= on the kernel command line does not restrict /proc/PID/mem", stats.MissingPages, stats.Missing[0].First)
	}
	m.gauges.mu.Lock()
	m.noteRoundLocked(stats, time.Since(found), true)
	m.gauges.mu.Unlock()
	return stats.Duration, nil
}

func (m *Migration) sendState(ctx context.Context, message uint8) error {
	if err := anon.NoteEvents(m.dump); err != nil {
		return err
	}
	if err := m.finishWorkload(ctx); err != nil {
		return err
	}
	state, err := m.stream.encodeImage(m.image.Renumbered(ns.Own(m.dump)), m.config.Options.Verify)
	if err != nil {
		return fmt.Errorf("encoding the image: %w", err)
	}
	if m.verifies() {
		if m.final.sums == nil {
			if m.final.sums, err = m.checksums(ctx); err != nil {
				return fmt.Errorf("computing memory checksums: %w", err)
			}
			m.final.sums.Repair = m.mayHaveMissed()
		}
		state.Verify = m.final.sums
	}
	payload, err := state.Encode()
	if err != nil {
		return fmt.Errorf("encoding the state: %w", err)
	}
	if len(payload) > pageserver.MaxMessageBytes {
		return fmt.Errorf("the tree's kernel state, which includes the data queued in its sockets and pipes, is %d MiB, and the limit is %d MiB; "+
			"try again when its readers have caught up, and without --verify", len(payload)>>20, pageserver.MaxMessageBytes>>20)
	}
	return m.stream.sender.Message(ctx, message, payload)
}
