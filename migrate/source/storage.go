package source

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/dirwatch"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/precopy"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
	"github.com/pagurus-project/pagurus/migrate/internal/state/uring"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/datadir"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/extent"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/mirror"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stale"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/writetrack"
	"github.com/pagurus-project/pagurus/migrate/wire"
)

// storage is the state of a migration's local data.
type storage struct {
	offer    *wire.Storage        // nil: nothing is carried, or the destination is of an older release
	mirror   *mirror.Sender       // nil: carried files are sent as objects
	legacy   *mirror.LegacySender // nil unless layers go to a destination of the second release
	surveyed time.Time            // when the last round began to look at the files

	remembered remembered
}

// senders returns everything that tracks files.
func (s *storage) senders() (all []*mirror.Sender) {
	if s.mirror != nil {
		all = append(all, s.mirror)
	}
	if s.legacy != nil {
		all = append(all, s.legacy.Sender)
	}
	return all
}

// Keep sets the directory, which must survive reboots, that records the copies
// of carried files left on this host. Call it before the first migration.
func (h *Host) Keep(dir string) { h.stale, h.ledger = stale.In(dir), stale.LedgerIn(dir) }

// startStorage answers the destination's probes, learns what to carry, and starts tracking it.
func (m *Migration) startStorage(ctx context.Context, heard *replies) error {
	if m.storage.offer == nil {
		if m.host.config.Managed != nil {
			return errors.New("the destination does not accept the workload's files")
		}
		if len(m.config.Options.CarryDirectories) > 0 && !m.config.Checkpoint {
			return errors.New("the destination cannot receive directories from this release; upgrade its agent")
		}
		return nil
	}
	decision, err := m.answerProbes(ctx, heard)
	if err != nil {
		return err
	}
	for _, dir := range decision.Directories {
		if !slices.Contains(m.config.Options.CarryDirectories, string(dir)) {
			return fmt.Errorf("the destination asks for the directory %q, which the migration does not name", dir)
		}
		m.dump.Mirrored = append(m.dump.Mirrored, string(dir))
	}
	if len(decision.Logs) > 0 && m.config.Options.Unprivileged() {
		return errors.New("the destination asks for files, which a user-restricted migration cannot carry")
	}
	for _, path := range decision.Logs {
		m.dump.Logs = append(m.dump.Logs, string(path))
	}
	if !m.dump.CarryFiles && len(m.dump.Logs) == 0 {
		return nil
	}
	layers, err := m.workload.startLayers(ctx, heard)
	if err != nil {
		return err
	}
	m.storage.mirror = mirror.NewSender(mirror.SenderConfig{
		Directories: m.dump.Mirrored, Layers: layers, Reuse: decision.Reuse, Writes: m.trackWrites(), Names: dirwatch.New(),
		Send: func(ctx context.Context, message []byte, wait bool) ([]bool, error) {
			if err := m.stream.sender.Message(ctx, wire.KindFiles, message); err != nil || !wait {
				return nil, err
			}
			reply, err := heard.await(ctx, wire.Lacking, 0)
			return reply.Lacks, err
		},
	})
	m.memory.Files, m.dump.InLayer = m.storage.mirror, m.storage.mirror.InLayer
	m.noteForeignMappings()
	return m.settleWrites(ctx, m.noteOwnMappings) // the tracker does not see calls that began before it did
}

// trackWrites returns nil if writes cannot be tracked. Files are then compared, which the estimate shows.
func (m *Migration) trackWrites() *writetrack.Tracker {
	dirs := m.tree.group.Dirs()
	if g := m.group(); g != nil && g.Copies {
		dirs = append(dirs, g.Cgroups...)
	}
	writes, _ := writetrack.Start(dirs)
	return writes
}

func (m *Migration) answerProbes(ctx context.Context, heard *replies) (*wire.Storage, error) {
	results := make([]wire.ProbeResult, len(m.storage.offer.Probes))
	for i, path := range m.storage.offer.Probes {
		if strings.HasPrefix(filepath.Base(string(path)), fsmeta.StagingPrefix) {
			results[i].Seen, results[i].Device = file.SeesProbe(m.pids(), string(path))
		}
	}
	payload, err := wire.EncodeProbeResults(results)
	if err != nil {
		return nil, err
	}
	if err := m.stream.sender.Message(ctx, wire.KindStorage, payload); err != nil {
		return nil, err
	}
	reply, err := heard.await(ctx, wire.Carrying, 0)
	if err == nil && reply.Storage == nil {
		err = errors.New("the destination did not say which files to carry")
	}
	return reply.Storage, err
}

// noteForeignMappings finds the files that processes outside the tree can modify without a system call.
func (m *Migration) noteForeignMappings() {
	pids, _ := procfs.All()
	for _, pid := range slices.DeleteFunc(pids, m.tree.group.Was) {
		vmas, _ := procfs.Process{PID: pid}.Maps() // it may have exited
		for _, v := range vmas {
			if !v.Shared || v.Prot&unix.PROT_WRITE == 0 {
				continue
			}
			for _, s := range m.storage.senders() {
				s.Volatile(writetrack.KeyOf(v.Major, v.Minor, v.Inode), extent.Of(v.Offset, v.Offset+v.End-v.Start))
			}
		}
	}
}

// noteOwnMappings does the same for the tree, which is stopped.
func (m *Migration) noteOwnMappings() error {
	for _, pid := range m.pids() {
		for _, s := range m.storage.senders() {
			if err := s.NoteMappings(pid, func(ring uint64) bool { return uring.IsIdle(m.dump, pid, ring) }); err != nil && !kind.IsGone(err) {
				return err
			}
		}
	}
	return nil
}

// settleWrites stops the tree until its system calls and AIO requests have completed and meanwhile has returned.
func (m *Migration) settleWrites(ctx context.Context, meanwhile func() error) error {
	err := m.tree.standing(ctx, func() error {
		err := errors.Join(mm.AwaitRequests(ctx, m.dump, m.pids()), m.blocked(), meanwhile())
		for _, s := range m.storage.senders() {
			err = errors.Join(err, s.Settle())
		}
		return err
	})
	if err != nil {
		return errors.Join(m.checkTree(), err)
	}
	return nil
}

// beforeRound keeps the ranges of AIO requests from accumulating.
func (m *Migration) beforeRound(ctx context.Context) error {
	if !slices.ContainsFunc(m.storage.senders(), (*mirror.Sender).Unsettled) {
		return nil
	}
	return m.settleWrites(ctx, func() error { return nil })
}

// surveyFiles adds the changes of carried files to a round.
func (m *Migration) surveyFiles(ctx context.Context, s *precopy.Survey, final bool) error {
	first := m.storage.surveyed.IsZero()
	if m.storage.surveyed = time.Now(); m.storage.mirror == nil {
		return nil
	}
	allowed := silenceTimeout
	for _, sender := range m.storage.senders() {
		if final && m.config.Options.Verify {
			sender.CompareAll()
		}
		allowed += time.Duration(sender.Progress().TotalBytes/slowestBytes) * time.Second
	}
	if final {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, allowed, fmt.Errorf("the last changes of the carried files took more than %v", allowed))
		defer cancel()
	}
	if err := m.sendLegacyLayers(ctx, final); err != nil {
		return err
	}
	runs, err := m.storage.mirror.Survey(ctx, s.Files, final)
	if s.Runs = append(s.Runs, runs...); !first { // the freeze repeats this work
		m.gauges.mu.Lock()
		defer m.gauges.mu.Unlock()
		m.gauges.pace.Files = time.Since(m.storage.surveyed)
	}
	return err
}

func (s *storage) addProgress(p migrate.Progress) migrate.Progress {
	if s.mirror != nil {
		files := s.mirror.Progress()
		p.Files, p.FileBytes, p.FileBytesDone = files.Files, files.TotalBytes, files.DoneBytes
	}
	return p
}

// planStaleCopies notes which files the migration supersedes: the carried
// directories and the files that the tree writes to, but no programs or libraries.
func (m *Migration) planStaleCopies() error {
	paths := slices.Clone(m.dump.Mirrored)
	for i := range m.image.Files {
		if f := &m.image.Files[i]; f.Carried && f.Identity.Written {
			paths = append(paths, f.Path)
		}
	}
	for _, o := range file.Objects(m.dump) {
		if o.Kind == image.ObjectCarried && o.Mapped && o.Carried != nil {
			paths = append(paths, o.Carried.Paths...)
		}
	}
	if len(paths) == 0 {
		return nil
	}
	slices.Sort(paths)
	m.plan.Carried, m.plan.CarriedAt = nil, m.storage.surveyed.UnixNano()
	for _, path := range slices.Compact(paths) {
		if dir := datadir.Enclosing(m.dump.Mirrored, path); dir == "" || dir == path {
			m.plan.Carried = append(m.plan.Carried, []byte(path))
		}
	}
	return m.save()
}

func (m *Migration) recordStaleCopies() {
	if m.host.config.Managed != nil {
		_ = m.host.ledger.Remember(stale.Workload, nil) // or its next arrival replaces the entry
	}
	if len(m.plan.Carried) > 0 {
		m.host.stale.Prune()
	}
	for _, path := range m.plan.Carried {
		_ = m.host.stale.Record(string(path), m.plan.CarriedAt) // without a record, the return trip is refused and lists the files
	}
}

func (m *Migration) closeStorage() {
	for _, s := range m.storage.senders() {
		m.host.inBackground(s.Close)
		m.storage.mirror, m.storage.legacy, m.memory.Files, m.dump.InLayer = nil, nil, nil, nil
	}
}

// RecordStale notes that a directory of the host was copied to another host at a time. dataDir is as for [Host.Keep].
func RecordStale(dataDir, dir string, copied time.Time) error {
	store := stale.In(dataDir)
	store.Prune()
	return store.Record(dir, copied.UnixNano())
}
