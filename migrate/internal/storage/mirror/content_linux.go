package mirror

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash/maphash"
	"runtime"
	"sync"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/storage/extent"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
	"github.com/pagurus-project/pagurus/pageserver"
)

type block [blockBytes]byte

var blocks = sync.Pool{New: func() any { return new(block) }}

// syncFile compares the metadata and the suspect ranges of a node with the copy.
func (s *Sender) syncFile(ctx context.Context, n *node, final bool) error {
	return n.use(func(fd int, info *fsmeta.Info) error {
		meta, err := fsmeta.Read(fd, info)
		if err != nil {
			return err
		}
		var ops []op
		var send extent.Set
		if n.kind != unix.S_IFDIR && len(n.links) > 0 && int(info.Links) > len(n.links) {
			s.aliased[n] = true
		}
		if n.kind == unix.S_IFREG {
			if ops, send, err = s.diff(ctx, n, fd, info); err != nil {
				return err
			}
		}
		if hash := hashMeta(&meta); hash != n.meta || len(ops)+len(send) > 0 { // writing changes the copy's times
			s.emit(op{Kind: opMeta, Node: n.id, Meta: &meta})
			n.meta = hash
		}
		s.ops = append(s.ops, ops...)
		s.total.Add(send.Bytes())
		first := !n.synced
		if n.synced = true; first && s.config.Reuse && !final && !s.config.Layers.Contains(n.path()) {
			return s.offer(ctx, n, fd, send)
		}
		s.queue(n.id, send)
		return nil
	})
}

// hashMeta ignores the access time.
func hashMeta(m *fsmeta.Meta) uint64 {
	hash := maphash.Comparable(seed, [...]int64{int64(m.Mode), int64(m.UID), int64(m.GID), int64(m.Flags), m.MTime})
	for _, a := range m.Attributes {
		hash += maphash.Comparable(seed, [...]string{a.Name, string(a.Value)})
	}
	return hash | 1
}

// diff returns the operations that give the copy the file's size and allocation, and the pages to send.
func (s *Sender) diff(ctx context.Context, n *node, fd int, info *fsmeta.Info) (ops []op, send extent.Set, err error) {
	suspect, inside := s.dirty[n], extent.Of(0, info.Size)
	whole := suspect.Bytes() == extent.Max
	reshaped := s.reshaped[n] || info.Size < n.size || whole && info.Used != n.used
	delete(s.reshaped, n)
	if info.Size != n.size || reshaped { // which also frees space beyond the end
		ops = append(ops, op{Kind: opResize, Node: n.id, Value: info.Size})
		suspect = extent.Union(suspect, extent.Of(min(info.Size, n.size), extent.Max))
	}
	if info.Size < n.size {
		n.hashes.replace(everything.Without(inside), absent)
		n.hashes.replace(extent.Of(info.Size, extent.RoundUp(info.Size)), unknown)
	}
	if n.size = info.Size; whole {
		n.used = info.Used
	}
	data := suspect.Within(inside)
	if n.open == nil || !n.open.Borrowed { // finding holes moves the file position
		var err error
		if data, err = extent.Data(fd, n.size, data); err != nil {
			return nil, nil, fmt.Errorf("finding data: %w", err)
		}
	}
	holes := suspect.Without(data)
	if emptied := n.hashes.replace(holes, absent); emptied || reshaped {
		if n.synced {
			ops = appendRanges(ops, opPunch, n, holes.Within(inside))
		}
		allocated, err := extent.Allocated(fd, n.size, info.Used, holes)
		if err != nil {
			return nil, nil, fmt.Errorf("finding allocated space: %w", err)
		}
		ops = appendRanges(ops, opAllocate, n, allocated)
	}
	known := n.hashes.present(data)
	changed, err := n.compare(ctx, fd, known)
	return ops, extent.Union(data.Without(known), changed), err
}

func appendRanges(ops []op, kind opKind, n *node, ranges extent.Set) []op {
	for _, r := range ranges {
		ops = append(ops, op{Kind: kind, Node: n.id, Value: r.Start, Length: r.End - r.Start})
	}
	return ops
}

// readPadded fills buf from a file, with zeros beyond its end or beyond size.
func readPadded(fd int, buf []byte, offset, size uint64) error {
	for len(buf) > 0 && offset < size {
		n, err := unix.Pread(fd, buf[:min(uint64(len(buf)), size-offset)], int64(offset))
		if err != nil {
			return err
		}
		if n == 0 {
			break
		}
		buf, offset = buf[n:], offset+uint64(n)
	}
	clear(buf)
	return nil
}

// eachBlock reads a set of pages in pieces of at most one block.
func (n *node) eachBlock(ctx context.Context, fd int, pages extent.Set, f func(offset uint64, content []byte) error) error {
	buf := blocks.Get().(*block)
	defer blocks.Put(buf)
	for _, r := range pages {
		for at := r.Start; at < r.End; at += blockBytes {
			content := buf[:min(blockBytes, r.End-at)]
			if err := errors.Join(readPadded(fd, content, at, n.size), context.Cause(ctx)); err != nil {
				return err
			}
			if err := f(at, content); err != nil {
				return err
			}
		}
	}
	return nil
}

// compare returns the pages of a set that differ from the copy.
func (n *node) compare(ctx context.Context, fd int, pages extent.Set) (extent.Set, error) {
	const parallelBytes = 4 << 20
	if pages.Bytes() < parallelBytes {
		return n.comparePart(ctx, fd, pages)
	}
	changed := make([]extent.Set, runtime.GOMAXPROCS(0))
	start := pages[0].Start
	share := extent.RoundUp((pages[len(pages)-1].End-start)/uint64(len(changed)) + 1)
	var group errgroup.Group
	for i := range uint64(len(changed)) {
		group.Go(func() (err error) {
			changed[i], err = n.comparePart(ctx, fd, pages.Within(extent.Of(start+i*share, start+(i+1)*share)))
			return err
		})
	}
	err := group.Wait()
	return extent.Union(changed...), err
}

func (n *node) comparePart(ctx context.Context, fd int, pages extent.Set) (extent.Set, error) {
	var changed extent.Builder
	err := n.eachBlock(ctx, fd, pages, func(at uint64, content []byte) error {
		for ; len(content) > 0; at, content = at+extent.PageSize, content[extent.PageSize:] {
			if hashPage(content) != n.hashes.get(at) {
				changed.Add(at, at+1)
			}
		}
		return nil
	})
	return changed.Set(), err
}

// offer sends checksums instead of content, so that the destination can reuse blocks of its old copy.
func (s *Sender) offer(ctx context.Context, n *node, fd int, pages extent.Set) error {
	return n.eachBlock(ctx, fd, pages, func(at uint64, content []byte) error {
		sum := sha256.Sum256(content[:min(uint64(len(content)), n.size-at)])
		s.noteSent(n, at, content)
		s.emit(op{Kind: opReuse, Node: n.id, Value: at, Length: uint64(len(content)), Data: string(sum[:])})
		return s.flushIfFull(ctx)
	})
}

func (s *Sender) noteSent(n *node, at uint64, content []byte) {
	for ; len(content) > 0; at, content = at+extent.PageSize, content[extent.PageSize:] {
		hash := hashPage(content)
		s.mu.Lock()
		n.hashes.set(at, hash)
		s.mu.Unlock()
	}
}

var _ pageserver.Source = (*Sender)(nil)

// Read implements [pageserver.Source] for the pages that Survey returned. Those
// of a file that has moved since are missing, and are left to the next round.
func (s *Sender) Read(space pageserver.SpaceID, ranges []pageserver.Range, buf []byte) (missing []pageserver.Range, err error) {
	n := s.nodes[space]
	if n == nil {
		return nil, fmt.Errorf("unknown file %d", space)
	}
	s.done.Add(uint64(len(buf)))
	err = n.use(func(fd int, _ *fsmeta.Info) error {
		for _, r := range ranges {
			at, content := bytesOf(r).Start, buf[:r.Pages*extent.PageSize]
			if err := readPadded(fd, content, at, n.size); err != nil {
				return fmt.Errorf("reading %s: %w", n.path(), err)
			}
			s.noteSent(n, at, content)
			buf = buf[len(content):]
		}
		return nil
	})
	if !errors.Is(err, errMoved) {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range ranges {
		n.hashes.replace(extent.Set{bytesOf(r)}, unknown)
		s.suspect(n, extent.Set{bytesOf(r)})
	}
	return ranges, nil
}
