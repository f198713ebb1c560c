package source

import (
	"cmp"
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

// sendFinal sends the final round and the state. Where it can, the state precedes the memory, so
// that the destination restores descriptors while those pages are transferred.
func (f *freeze) sendFinal(ctx context.Context, s *precopy.Survey) error {
	f.memory.Frozen = true
	if err := f.sendDatabases(ctx); err != nil {
		return err
	}
	if err := f.sendLayout(ctx, s, true); err != nil {
		return err
	}
	overlaps := f.overlaps()
	if overlaps {
		if err := f.sendFilePages(ctx, s); err != nil {
			return err
		}
		if err := f.sendState(ctx, wire.KindStateOverlapped); err != nil {
			return err
		}
	}
	stats, err := f.sendPages(ctx, s, f.round, true)
	if err := cmp.Or(err, f.noteSent(stats)); err != nil {
		return err
	}
	f.gauges.mu.Lock()
	f.noteRoundLocked(stats, time.Since(f.surveyed), true)
	f.gauges.mu.Unlock()
	if overlaps {
		return f.stream.sender.Message(ctx, wire.KindPagesEnd, nil)
	}
	if err := f.sendMissing(ctx); err != nil {
		return err
	}
	return f.sendState(ctx, wire.KindState)
}

// overlaps is the rule for that. Checksums, post-copy and rings need the memory first, and inotify events keep arriving.
func (f *freeze) overlaps() bool {
	return f.stream.features.overlaps && !f.verifies() && f.server == nil &&
		!slices.ContainsFunc(f.image.Files, func(file image.File) bool { return file.Inotify != nil || file.Ring != nil })
}

// sendFilePages sends the pages that a descriptor can refer to, and takes them out of the survey.
func (f *freeze) sendFilePages(ctx context.Context, s *precopy.Survey) error {
	isFile := make(map[pageserver.SpaceID]bool)
	for _, o := range f.image.Objects {
		isFile[pageserver.SpaceID(o.Space)] = o.Kind != image.ObjectSharedAnonymous && o.Kind != image.ObjectSegment
	}
	ofFile := func(r pageserver.Run) bool { return isFile[r.Space] || mirror.Owns(r.Space) }
	if !slices.ContainsFunc(s.Runs, ofFile) && !slices.ContainsFunc(s.Drops, ofFile) {
		return nil
	}
	ofMemory := func(r pageserver.Run) bool { return !ofFile(r) }
	files := precopy.Survey{Runs: slices.DeleteFunc(slices.Clone(s.Runs), ofMemory), Drops: slices.DeleteFunc(slices.Clone(s.Drops), ofMemory)}
	s.Runs, s.Drops = slices.DeleteFunc(s.Runs, ofFile), slices.DeleteFunc(s.Drops, ofFile)
	stats, err := f.stream.sendPart(ctx, pageserver.RoundSpec{Runs: slices.Values(files.Runs), Drops: slices.Values(files.Drops), Urgent: true, Small: files.Pages() <= smallPages})
	return cmp.Or(err, f.noteSent(stats))
}

// noteSent fails if some pages could not be read. Nothing is unmapped in the freeze.
func (f *freeze) noteSent(stats pageserver.RoundStats) error {
	switch f.sending += stats.Duration; {
	case len(stats.Missing) == 0:
		return nil
	case mirror.Owns(stats.Missing[0].Space):
		return errors.New("another process renamed or removed a carried file during the freeze; stop that process and try again")
	}
	return fmt.Errorf("cannot read %d memory pages, starting at page %#x; check that proc_mem.force_override= on the kernel command line does not restrict /proc/PID/mem", stats.MissingPages, stats.Missing[0].First)
}

func (f *freeze) sendState(ctx context.Context, message uint8) error {
	if err := anon.NoteEvents(f.dump); err != nil {
		return err
	}
	if err := f.workload.completeImage(ctx); err != nil {
		return err
	}
	state, err := f.stream.encodeImage(f.image.Renumbered(ns.Own(f.dump)), f.config.Options.Verify)
	if err != nil {
		return fmt.Errorf("encoding the image: %w", err)
	}
	if f.verifies() {
		if f.sums == nil {
			if f.sums, err = f.checksums(ctx); err != nil {
				return fmt.Errorf("computing memory checksums: %w", err)
			}
			f.sums.Repair = f.mayHaveMissed()
		}
		state.Verify = f.sums
	}
	payload, err := state.Encode()
	if err != nil {
		return fmt.Errorf("encoding the state: %w", err)
	}
	if len(payload) > pageserver.MaxMessageBytes {
		return fmt.Errorf("the tree's kernel state, which includes the data queued in its sockets and pipes, is %d MiB, and the limit is %d MiB; "+
			"try again when its readers have caught up, and without --verify", len(payload)>>20, pageserver.MaxMessageBytes>>20)
	}
	err = f.stream.sender.Message(ctx, message, payload)
	f.sent = time.Now()
	return err
}
