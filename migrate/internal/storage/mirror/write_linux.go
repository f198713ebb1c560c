package mirror

import (
	"crypto/sha256"
	"errors"
	"fmt"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/storage/extent"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
	"github.com/pagurus-project/pagurus/pageserver"
)

var zeros block

// writebackBytes is the size from which a file is written to disk as its pages arrive.
const writebackBytes = 1 << 20

func (c *replica) reshape(fd int, o *op) error {
	if o.Value > extent.Max || o.Length > extent.Max {
		return errInvalid
	}
	switch o.Kind {
	case opResize:
		c.size = o.Value
		return unix.Ftruncate(fd, int64(c.size))
	case opAllocate:
		if err := fallocate(fd, 0, o); !errors.Is(err, unix.EOPNOTSUPP) {
			return err
		}
	case opPunch:
		if err := fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE, o); !errors.Is(err, unix.EOPNOTSUPP) {
			return err
		}
	default:
		return errInvalid
	}
	return c.zero(fd, extent.Range{Start: o.Value, End: o.Value + o.Length})
}

func fallocate(fd int, mode uint32, o *op) error {
	for {
		if err := unix.Fallocate(fd, mode|unix.FALLOC_FL_KEEP_SIZE, int64(o.Value), int64(o.Length)); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// write writes the part of content that lies within the file's size.
func (c *replica) write(fd int, content []byte, at uint64) error {
	for len(content) > 0 && at < c.size {
		n, err := unix.Pwrite(fd, content[:min(uint64(len(content)), c.size-at)], int64(at))
		if err != nil {
			return err
		}
		content, at = content[n:], at+uint64(n)
	}
	return nil
}

func (c *replica) zero(fd int, r extent.Range) error {
	for at := r.Start; at < min(r.End, c.size); at += blockBytes {
		if err := c.write(fd, zeros[:min(blockBytes, r.End-at)], at); err != nil {
			return err
		}
	}
	return nil
}

// A reuser copies blocks from the file that is at a replica's path now. It keeps the last file open.
type reuser struct {
	of          *replica
	old, staged int // -1: not open
}

func (u *reuser) close() {
	if u.of != nil && u.old >= 0 {
		unix.Close(u.old)
	}
	if u.of != nil && u.staged >= 0 {
		unix.Close(u.staged)
	}
	*u = reuser{old: -1, staged: -1}
}

// reuse reports whether the old copy has the block that the source offers.
func (r *Receiver) reuse(u *reuser, c *replica, o *op) (reused bool, err error) {
	if c.kind != unix.S_IFREG || o.Length > blockBytes || o.Value >= c.size {
		return false, errInvalid
	}
	if u.of != c {
		u.close()
		u.of = c
		u.old, _ = fsmeta.OpenRegular(unix.AT_FDCWD, c.path()) // without it, the blocks are sent
	}
	if u.old < 0 {
		return false, nil
	}
	buf := blocks.Get().(*block)
	defer blocks.Put(buf)
	content := buf[:min(o.Length, c.size-o.Value)]
	err = readPadded(u.old, content, o.Value, c.size)
	if sum := sha256.Sum256(content); err != nil || string(sum[:]) != o.Data {
		return false, r.config.Differs(c.path())
	}
	if u.staged < 0 {
		if u.staged, err = r.open(c, unix.O_WRONLY); err != nil {
			return false, err
		}
	}
	return true, c.write(u.staged, content, o.Value)
}

var _ pageserver.Sink = (*Receiver)(nil)

// Write implements [pageserver.Sink].
func (r *Receiver) Write(space pageserver.SpaceID, ranges []pageserver.Range, buf []byte) error {
	return r.place(space, ranges, func(c *replica, fd int, at extent.Range) error {
		content := buf[:at.End-at.Start]
		buf = buf[len(content):]
		return c.write(fd, content, at.Start)
	})
}

// Zero implements [pageserver.Sink]. The pages are written, as they have space on the source.
func (r *Receiver) Zero(space pageserver.SpaceID, ranges []pageserver.Range) error {
	return r.place(space, ranges, (*replica).zero)
}

// Drop implements [pageserver.Sink]. Holes are made by operations, so it is invalid.
func (r *Receiver) Drop(pageserver.SpaceID, []pageserver.Range) error { return errInvalid }

func (r *Receiver) place(space pageserver.SpaceID, ranges []pageserver.Range, write func(*replica, int, extent.Range) error) error {
	c := r.replicas[space]
	if c == nil || c.kind != unix.S_IFREG || r.pending[c] == nil {
		return errInvalid
	}
	return c.failed(r.use(c, unix.O_WRONLY, func(fd int) error {
		for _, pages := range ranges {
			if err := write(c, fd, bytesOf(pages)); err != nil {
				return err
			}
		}
		if c.size >= writebackBytes && len(ranges) > 0 { // the disk works while the rest arrives; Finish reports errors
			start, end := bytesOf(ranges[0]).Start, bytesOf(ranges[len(ranges)-1]).End
			_ = unix.SyncFileRange(fd, int64(start), int64(end-start), unix.SYNC_FILE_RANGE_WRITE)
		}
		return nil
	}))
}

// maxSynced is the number of changed files above which their file systems are synced instead.
const maxSynced = 256

// Finish applies the metadata of a round whose pages have arrived, and starts
// making the round durable. wait returns when it is. The Receiver may be nil.
func (r *Receiver) Finish() (wait func() error, err error) {
	syncs := new(errgroup.Group)
	if r == nil {
		return syncs.Wait, nil
	}
	pending := r.pending
	r.pending = make(map[*replica]*fsmeta.Meta)
	for c, meta := range pending {
		flags := unix.O_RDONLY | unix.O_NONBLOCK
		if c.kind != unix.S_IFREG && c.kind != unix.S_IFDIR { // it is durable with its directory
			flags = unix.O_PATH
		}
		fd, err := r.open(c, flags)
		if err != nil {
			return nil, errors.Join(c.failed(err), syncs.Wait())
		}
		if err = meta.Apply(fd); err == nil && flags != unix.O_PATH && len(pending) <= maxSynced {
			syncs.Go(func() error { return c.failed(errors.Join(unix.Fsync(fd), unix.Close(fd))) })
		} else if err = errors.Join(err, unix.Close(fd)); err != nil {
			return nil, errors.Join(c.failed(err), syncs.Wait())
		}
	}
	if len(pending) > maxSynced {
		return syncs.Wait, r.syncPools()
	}
	return syncs.Wait, nil
}

func (r *Receiver) syncPools() error {
	synced := make(map[uint64]bool)
	for _, pool := range r.pools {
		info, err := fsmeta.Stat(pool, "")
		if err == nil && !synced[info.Device] {
			synced[info.Device], err = true, unix.Syncfs(pool)
		}
		if err != nil {
			return fmt.Errorf("writing the carried files to disk: %w", err)
		}
	}
	return nil
}
