package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/datadir"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/mirror"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/sharedfs"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stale"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
)

// storage is the state of a migration's local data. The page stream begins with a negotiation:
//
//	offerStorage    creates probe files where the hosts may share a directory
//	settleStorage   learns which of them the source sees, and decides what is carried
//	acceptLayers    adds the layers of a workload, unless the source is of the second release
//	applyFiles      then updates the copies, round by round (package mirror)
//
// A source of an older release gets no offer, and sends files as objects.
type storage struct {
	kind.Storage
	expected *stage.Expected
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

func (h *Host) newStorage(report *datadir.Report, o migrate.Options, m *managed, migration string) (s kind.Storage, err error) {
	s = kind.Storage{Report: report, Directories: o.CarryDirectories, SetAside: asideID(o, migration)}
	if m.workload != nil {
		s.Own = append(slices.Collect(maps.Values(m.Companions)), m.Placeholder)
	}
	if w := m.workload; w != nil && len(w.Borrowed) > 0 {
		borrowed, err := mirror.NewLayers(w.Borrowed, o.CarryDirectories)
		if err != nil {
			return s, err
		}
		s.Borrowed = borrowed.Contains
	}
	if report != nil {
		s.Stale, s.Proofs, s.Rekeys = stale.In(h.kept).Index(), new(sharedfs.Proofs), report.Rekeys
		s.Stale.Fresh, err = m.disposable()
	}
	return s, err
}

// asideID returns kind.Storage.SetAside. A check has no migration yet.
func asideID(o migrate.Options, migration string) string {
	if !o.SetAside {
		return ""
	}
	return cmp.Or(migration, "ID")
}

func (set *fileSet) carries() bool {
	return set.config.Options.CarryFiles != migrate.CarryNone || len(set.storage.Logs) > 0
}

// offerStorage returns nil if there is nothing to negotiate.
func (set *fileSet) offerStorage() *wire.Storage {
	dirs := set.storage.Proofs.Close()
	if set.storage.Report == nil || len(dirs) == 0 && !set.carries() {
		return nil
	}
	set.storage.offered, set.storage.presumed = true, len(dirs) > 0
	if set.storage.presumed {
		clear(set.checked)
	}
	offer := &wire.Storage{}
	for _, dir := range dirs {
		if path, device, remove, err := file.Probe(set.seen, dir, set.namer()); err == nil { // otherwise sharing stays unproved
			offer.Probes, set.storage.probes = append(offer.Probes, []byte(path)), append(set.storage.probes, probe{filepath.Clean(dir), device, remove})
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

func (set *fileSet) settleStorage(ctx context.Context, payload []byte) error {
	results, err := wire.DecodeProbeResults(payload)
	if err != nil {
		return err
	}
	if !set.storage.offered || len(results) != len(set.storage.probes) {
		return errors.New("the source sent unexpected results of storage probes")
	}
	for i, p := range set.storage.probes {
		if r := results[i]; r.Device != 0 {
			set.storage.Proofs.Record(p.dir, sharedfs.Devices{Source: r.Device, Destination: p.device}, r.Seen)
		}
	}
	set.storage.removeProbes()
	if set.storage.offered = false; set.storage.presumed {
		if err := set.recheckStorage(ctx); err != nil {
			return err
		}
	}
	if err := set.host.claims.take(set.plan.Migration, set.storage.Trees); err != nil {
		return err
	}
	if set.carries() {
		if set.storage.mirror, err = set.stage.Mirror(&set.storage.Storage); err != nil {
			return err
		}
	}
	if err := set.recordSwaps(); err != nil {
		return err
	}
	decision := &wire.Storage{Reuse: set.storage.Replaces}
	for _, g := range set.storage.Trees {
		decision.Directories = append(decision.Directories, []byte(g.Path))
	}
	for _, path := range set.storage.Logs {
		decision.Logs = append(decision.Logs, []byte(path))
	}
	return wire.WriteReply(set.conn, wire.Reply{Kind: wire.Carrying, Storage: decision})
}

func (set *fileSet) recheckStorage(ctx context.Context) error {
	c := set.newCheck(ctx)
	var err error
	if c.Storage.Own, err = set.group.Processes(); err != nil {
		return err
	}
	if lifecycle.CheckStorage(c); len(c.Blockers) > 0 {
		return fmt.Errorf("the hosts do not share the process's storage: %v", c.Blockers[0])
	}
	set.storage.Storage = c.Storage
	maps.Copy(set.storage.expected.Paths, stage.ExpectedBy(c, nil).Paths)
	set.noteInventory(c)
	return nil
}

// acceptLayers has the mirror write the workload's layers.
func (set *fileSet) acceptLayers() error {
	w := set.config.Inventory.Workload
	if w == nil || set.storage.mirror == nil {
		return errUnrequested
	}
	var carried []string
	for _, g := range set.storage.Trees {
		carried = append(carried, g.Path)
	}
	layers, err := mirror.NewLayers(w.Layers, carried)
	if layers.Only = set.config.Managed.Partial; err == nil {
		set.storage.mirror.AcceptLayers(layers)
	}
	return err
}

func (set *fileSet) applyFiles(payload []byte) error {
	if set.storage.mirror == nil {
		return errUnrequested
	}
	lacks, err := set.storage.mirror.Apply(payload)
	if err != nil || len(lacks) == 0 {
		return err
	}
	return wire.WriteReply(set.conn, wire.Reply{Kind: wire.Lacking, Lacks: lacks})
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
	if mirror.Owns(space) && p.shell.files.storage.mirror != nil && !p.shell.overlapped {
		return p.shell.files.storage.mirror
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

// Read lets the page stream apply deltas, which are sent only for private memory.
func (p pageSink) Read(space pageserver.SpaceID, ranges []pageserver.Range, buf []byte) ([]pageserver.Range, error) {
	return p.shell.memory.Read(space, ranges, buf)
}
