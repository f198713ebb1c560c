package target

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/datadir"
	"github.com/pagurus-project/pagurus/migrate/internal/mirror"
	"github.com/pagurus-project/pagurus/migrate/internal/sharedfs"
	"github.com/pagurus-project/pagurus/migrate/internal/stale"
	"github.com/pagurus-project/pagurus/migrate/resource"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
)

// storage is the state of a migration's local data. The page stream begins with a negotiation:
//
//	offerStorage    creates probe files where the hosts may share a directory
//	settleStorage   learns which of them the source sees, and decides what is carried
//	applyFiles      then updates the staged copy, round by round (package mirror)
//
// A source of an older release gets no offer, and sends files as objects.
type storage struct {
	resource.Storage
	expected *resource.Expected
	offered  bool
	presumed bool // preflight took some directory to be shared
	probes   []probe
	mirror   *mirror.Receiver // nil: nothing is mirrored
	durable  func() error     // waits for the last round to reach the disk
}

type probe struct {
	dir    string
	device uint64
	remove func()
}

func (h *Host) newStorage(inventory *image.Image, o migrate.Options) (resource.Storage, error) {
	report, err := datadir.Attached(inventory)
	s := resource.Storage{Report: report, Directories: o.CarryDirectories}
	if report != nil {
		s.Stale, s.Proofs = stale.In(h.kept).Index(), new(sharedfs.Proofs)
	}
	return s, err
}

func (s *Shell) carries() bool {
	return s.config.Options.CarryFiles != migrate.CarryNone || len(s.storage.Logs) > 0
}

// offerStorage returns nil if there is nothing to negotiate.
func (s *Shell) offerStorage() *wire.Storage {
	dirs := s.storage.Proofs.Close()
	if s.storage.Report == nil || len(dirs) == 0 && !s.carries() {
		return nil
	}
	s.storage.offered, s.storage.presumed = true, len(dirs) > 0
	if s.storage.presumed {
		clear(s.checked)
	}
	offer := &wire.Storage{}
	for _, dir := range dirs {
		if path, device, remove, err := s.seen.Probe(dir, s.namer()); err == nil { // otherwise sharing stays unproved
			offer.Probes, s.storage.probes = append(offer.Probes, []byte(path)), append(s.storage.probes, probe{filepath.Clean(dir), device, remove})
		}
	}
	return offer
}

func (s *storage) removeProbes() {
	for _, p := range s.probes {
		p.remove()
	}
	s.probes = nil
}

func (s *Shell) settleStorage(ctx context.Context, payload []byte) error {
	results, err := wire.DecodeProbeResults(payload)
	if err != nil {
		return err
	}
	if !s.storage.offered || len(results) != len(s.storage.probes) {
		return errors.New("the source sent unexpected results of storage probes")
	}
	for i, p := range s.storage.probes {
		if r := results[i]; r.Device != 0 {
			s.storage.Proofs.Record(p.dir, sharedfs.Devices{Source: r.Device, Destination: p.device}, r.Seen)
		}
	}
	s.storage.removeProbes()
	if s.storage.offered = false; s.storage.presumed {
		if err := s.recheckStorage(ctx); err != nil {
			return err
		}
	}
	if s.carries() {
		if s.storage.mirror, err = s.stage.Mirror(&s.storage.Storage); err != nil {
			return err
		}
	}
	if err := s.recordSwaps(); err != nil {
		return err
	}
	decision := &wire.Storage{Reuse: s.storage.Replaces}
	for _, g := range s.storage.Trees {
		decision.Directories = append(decision.Directories, []byte(g.Path))
	}
	for _, path := range s.storage.Logs {
		decision.Logs = append(decision.Logs, []byte(path))
	}
	return wire.WriteReply(s.conn, wire.Reply{Kind: wire.Carrying, Storage: decision})
}

func (s *Shell) recheckStorage(ctx context.Context) error {
	c := s.newCheck(ctx)
	if c.CheckStorage(); len(c.Blockers) > 0 {
		return fmt.Errorf("the hosts do not share the process's storage: %v", c.Blockers[0])
	}
	s.storage.Storage = c.Storage
	maps.Copy(s.storage.expected.Paths, c.Expected(nil).Paths)
	s.noteInventory(c)
	return nil
}

func (s *Shell) applyFiles(payload []byte) error {
	if s.storage.mirror == nil {
		return errUnrequested
	}
	lacks, err := s.storage.mirror.Apply(payload)
	if err != nil || len(lacks) == 0 {
		return err
	}
	return wire.WriteReply(s.conn, wire.Reply{Kind: wire.Lacking, Lacks: lacks})
}

// finishRound completes the mirrored files and starts writing them to disk.
func (s *storage) finishRound() (err error) {
	if err := s.awaitDurable(); err != nil {
		return err
	}
	s.durable, err = s.mirror.Finish()
	return err
}

func (s *storage) awaitDurable() error {
	if s.durable == nil {
		return nil
	}
	return s.durable()
}

// pageSink routes pages to memory or to the mirror.
type pageSink struct{ shell *Shell }

func (p pageSink) of(space pageserver.SpaceID) pageserver.Sink {
	if mirror.Owns(space) && p.shell.storage.mirror != nil {
		return p.shell.storage.mirror
	}
	return p.shell.memory
}

func (p pageSink) Write(space pageserver.SpaceID, ranges []pageserver.Range, buf []byte) error {
	return p.of(space).Write(space, ranges, buf)
}

func (p pageSink) Zero(space pageserver.SpaceID, ranges []pageserver.Range) error {
	return p.of(space).Zero(space, ranges)
}

func (p pageSink) Drop(space pageserver.SpaceID, ranges []pageserver.Range) error {
	return p.of(space).Drop(space, ranges)
}
