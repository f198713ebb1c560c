package mirror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pagurus-project/pagurus/internal/dirwatch"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/extent"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/writetrack"
	"github.com/pagurus-project/pagurus/pageserver"
)

// SenderConfig configures a Sender, which takes over both trackers.
type SenderConfig struct {
	// Directories are mirrored with all their content. None may contain another.
	Directories []string
	// Layers are mirrored too, and the Receiver writes them in place.
	Layers Layers
	// Reuse says that the destination may have older copies of the files.
	Reuse bool
	// Writes and Names may be nil; files are then compared in every round.
	Writes *writetrack.Tracker
	Names  *dirwatch.Watcher
	// Send delivers a message to Receiver.Apply. If wait is set, it returns the answer.
	Send func(ctx context.Context, message []byte, wait bool) ([]bool, error)
}

// An OpenFile is a regular file that the process has open or mapped. It is
// mirrored even if it is in none of the directories.
type OpenFile struct {
	Object   uint32   // the space of its object in the image
	File     *os.File // must stay open until the round's pages are read
	Path     string
	Writable bool
	Borrowed bool       // File shares its position with the process
	Mapped   bool       // shared and writable
	Stores   extent.Set // what may have been written through those mappings since the last round
}

// Progress counts files and their content.
type Progress struct {
	Files      uint64
	TotalBytes uint64 // found so far, counting rewritten pages again
	DoneBytes  uint64 // of these, sent or reused
}

// A Sender is the source's side of a mirror.
type Sender struct {
	config SenderConfig

	roots   []*node
	nodes   map[pageserver.SpaceID]*node
	inodes  map[inode]*node
	next    pageserver.SpaceID
	entries int
	open    map[uint32]*node // by object
	orphans map[*node]int    // nodes that may be unused, with the round since when
	round   int

	tracking
	postponed func(*node) bool // files that a round leaves for later; may be nil

	ops      []op
	opsBytes int
	runs     []pageserver.Run

	mu sync.Mutex // guards hashes and dirty while pages are read

	files, total, done atomic.Uint64
}

// NewSender starts with an empty copy.
func NewSender(config SenderConfig) *Sender {
	return &Sender{
		config: config, next: firstNode, tracking: newTracking(),
		nodes: make(map[pageserver.SpaceID]*node), inodes: make(map[inode]*node), orphans: make(map[*node]int),
	}
}

// Close stops tracking.
func (s *Sender) Close() error { return errors.Join(s.config.Writes.Close(), s.config.Names.Close()) }

// Progress may be called from any goroutine.
func (s *Sender) Progress() Progress {
	done := s.done.Load()
	return Progress{s.files.Load(), s.total.Load(), done}
}

// Survey sends the operations of one round and returns the pages that must
// follow. final says that the process is frozen and has no AIO in flight.
func (s *Sender) Survey(ctx context.Context, open []OpenFile, final bool) ([]pageserver.Run, error) {
	s.round, s.runs = s.round+1, nil
	if err := s.takeEvents(final); err != nil {
		return nil, err
	}
	if err := s.checkRoots(); err != nil {
		return nil, err
	}
	for more, tried := true, make(map[link]bool); more; more = s.markOpen(open, tried) {
		if err := s.syncNames(ctx, final); err != nil {
			return nil, err
		}
	}
	if err := s.bind(open); err != nil {
		return nil, err
	}
	s.collectOrphans(final)
	s.suspectUntracked(final)
	for _, n := range sorted(s.dirty) {
		if s.postponed != nil && s.postponed(n) {
			continue
		}
		err := s.syncFile(ctx, n, final)
		if errors.Is(err, errMoved) && !final {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("carrying %s: %w", n.path(), err)
		}
		delete(s.dirty, n)
		if err := s.flushIfFull(ctx); err != nil {
			return nil, err
		}
	}
	err := s.flush(ctx)
	return s.runs, err
}

// sorted returns the keys of a map in the order of their creation.
func sorted[V any](nodes map[*node]V) []*node {
	return slices.SortedFunc(maps.Keys(nodes), func(a, b *node) int { return int(a.id) - int(b.id) })
}

// bind ties the open files to their nodes and releases those that were closed.
func (s *Sender) bind(open []OpenFile) error {
	before := s.open
	s.open = make(map[uint32]*node, len(open))
	for i := range open {
		s.open[open[i].Object] = nil
	}
	for object, n := range before {
		if _, still := s.open[object]; still {
			continue
		}
		s.suspect(n, nil)
		if n.open.Mapped || n.open.Writable && !n.tracked {
			s.suspect(n, everything)
		}
		n.open, s.orphans[n] = nil, s.round
	}
	for i := range open {
		f := &open[i]
		seen, err := observe(int(f.File.Fd()))
		if err != nil {
			return fmt.Errorf("carrying %s: %w", f.Path, err)
		}
		n := before[f.Object]
		if n == nil {
			if n = s.lookup(&seen); n == nil {
				n = s.add(&seen, f.Path)
				s.emit(op{Kind: opCreate, Node: n.id, Name: f.Path, Value: uint64(n.kind)})
			}
			s.emit(op{Kind: opBind, Node: n.id, Value: uint64(f.Object)})
		}
		n.open, s.open[f.Object] = f, n
		s.noteStatus(n, &seen.Info, false)
		if len(f.Stores) > 0 {
			s.explain(n, f.Stores)
		}
		if f.Writable && !n.tracked {
			s.suspect(n, everything)
		}
	}
	return nil
}

func (s *Sender) emit(o op) {
	s.ops = append(s.ops, o)
	if s.opsBytes += len(o.Data); o.Meta != nil {
		for _, a := range o.Meta.Attributes {
			s.opsBytes += len(a.Name) + len(a.Value)
		}
	}
}

func (s *Sender) flushIfFull(ctx context.Context) error {
	if len(s.ops) < batchOps && s.opsBytes < batchBytes {
		return context.Cause(ctx)
	}
	return s.flush(ctx)
}

// flush sends the operations, and queues the blocks that the destination could not reuse.
func (s *Sender) flush(ctx context.Context) error {
	for batch := range slices.Chunk(s.ops, batchOps) {
		message, err := encodeOps(batch)
		if err != nil {
			return err
		}
		offers := slices.DeleteFunc(batch, func(o op) bool { return o.Kind != opReuse })
		lacks, err := s.config.Send(ctx, message, len(offers) > 0)
		if err != nil {
			return err
		}
		if len(lacks) != len(offers) {
			return fmt.Errorf("the destination answered for %d file blocks, expected %d", len(lacks), len(offers))
		}
		for i, o := range offers {
			if lacks[i] {
				s.queue(o.Node, extent.Of(o.Value, o.Value+o.Length))
			} else {
				s.done.Add(o.Length)
			}
		}
	}
	s.ops, s.opsBytes = s.ops[:0], 0
	return nil
}

func (s *Sender) queue(id pageserver.SpaceID, pages extent.Set) {
	for _, r := range pages {
		s.runs = append(s.runs, pageserver.Run{
			Space: id, Range: pageserver.Range{First: pageserver.PageNo(r.Start / extent.PageSize), Pages: (r.End - r.Start) / extent.PageSize},
		})
	}
}
