package precopy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/mirror"
	"github.com/pagurus-project/pagurus/pageserver"
)

// Config configures a [Memory].
type Config struct {
	Tracker dirty.Kind
	// Checkpoint says that the destination stores pages and cannot fork processes.
	Checkpoint bool
	// SendAhead transfers pages at once, before the layout of the current round.
	SendAhead func(context.Context, []pageserver.Run) error
}

// Memory is the memory of a tree, and the record of which pages the destination
// holds. Spaces are added only between rounds, so reading needs no lock.
type Memory struct {
	Files   *mirror.Sender         // nil: no files are mirrored
	Frozen  bool                   // the tree is frozen, so the exit of any process is an error
	Witness *kind.Witness          // set before the first round; may be nil
	Deltas  *pageserver.DeltaCache // of the page stream, set before the first round; may be nil

	config  Config
	known   map[*tracee.Process]*process
	objects []*object // in the order of the image
	private map[pageserver.SpaceID]*process
	shared  map[pageserver.SpaceID]*object

	accesses accessWatch
	suspects addrset.Set // see Suspect
}

// A process is the transfer state of one address space.
type process struct {
	*tracee.Process
	tracker dirty.Kind
	found   found              // by the tracker, in this round
	ahead   scan               // see ScanAhead
	guards  addrset.Set        // every place that has had a guard page
	unasked addrset.Set        // sent although the tracker may never have seen them
	sent    pageserver.PageSet // all pages that the destination may hold

	pending  pageserver.PageSet // of sent, those that rounds have left out (backlog.go)
	dropped  pageserver.PageSet // of pending, those that the destination was told to drop
	written  pageserver.PageSet // found by the previous survey, if hot pages are held
	deltas   *pageserver.DeltaCache
	discards *uint64 // its marks when it was first scanned
	aliases  *uint64 // its marks at the last noteSharedGuards
}

// New returns a Memory of which nothing has been sent.
func New(c Config) *Memory {
	return &Memory{
		config:  c,
		known:   make(map[*tracee.Process]*process),
		private: make(map[pageserver.SpaceID]*process),
		shared:  make(map[pageserver.SpaceID]*object),
	}
}

// Close releases the watches of shared memory, which can take tens of milliseconds.
func (m *Memory) Close() error { return m.accesses.close() }

// processes returns the state of each process, creating it for new ones.
func (m *Memory) processes(tree tracee.Tree) []*process {
	all := make([]*process, len(tree))
	for i, p := range tree {
		if m.known[p] == nil {
			m.known[p] = &process{Process: p, tracker: m.config.Tracker, sent: make(pageserver.PageSet), pending: make(pageserver.PageSet), deltas: m.Deltas}
		}
		all[i] = m.known[p]
	}
	return all
}

// Forget discards the state of a process that has left the tree.
func (m *Memory) Forget(p *tracee.Process) {
	delete(m.known, p)
	maps.DeleteFunc(m.private, func(_ pageserver.SpaceID, of *process) bool { return of.Process == p })
}

// SentBytes returns how much private and shared memory the destination may hold.
func (m *Memory) SentBytes() (private, shared uint64) {
	for _, p := range m.known {
		private += p.sent.Len() * image.PageSize
	}
	for _, o := range m.objects {
		shared += o.sent.Bytes()
	}
	return private, shared
}

// SharedComparisonTime estimates how long the freeze will compare shared memory with what was sent.
func (m *Memory) SharedComparisonTime() (d time.Duration) {
	for _, o := range m.objects {
		d += o.comparisonTime()
	}
	return d
}

var _ pageserver.Source = (*Memory)(nil)

// Read implements [pageserver.Source].
func (m *Memory) Read(space pageserver.SpaceID, wanted []pageserver.Range, buf []byte) ([]pageserver.Range, error) {
	if p := m.private[space]; p != nil {
		missing, err := p.read(wanted, buf)
		// One that is just exiting cannot be read some time before it can be seen.
		if err != nil && !m.Frozen && (p.Descendant && errors.Is(err, tracee.ErrChanged) || p.HasEnded()) {
			return wanted, nil
		}
		return missing, err
	}
	if m.Files != nil && mirror.Owns(space) {
		return m.Files.Read(space, wanted, buf)
	}
	if o := m.shared[space]; o != nil {
		return o.read(wanted, buf)
	}
	return nil, fmt.Errorf("unknown memory space %d", space)
}

// read reads private memory. What process_vm_readv(2) cannot read, because it
// is protected from the process itself, is read by way of /proc/PID/mem; what
// cannot be read at all is missing. What others have in common with it since fork(2) is read by way of that file, too: for
// process_vm_readv the kernel would give it pages of its own (gup_must_unshare, mm/internal.h), and the host had to find the memory.
func (p *process) read(wanted []pageserver.Range, buf []byte) (missing []pageserver.Range, err error) {
	remote, where := make([]unix.RemoteIovec, len(wanted)), make(addrset.Set, len(wanted))
	for i, r := range wanted {
		remote[i] = unix.RemoteIovec{Base: uintptr(r.First) * image.PageSize, Len: int(r.Pages) * image.PageSize}
		where[i] = addressesOf(r)
	}
	var common addrset.Set
	if p.Kin {
		if common, err = p.shared(where); err != nil {
			return nil, errors.Join(p.Check(), err)
		}
	}
	for len(remote) > 0 {
		n := 0
		if len(common) == 0 {
			if n, err = p.readMost(remote, buf); err != nil {
				return nil, err
			}
		}
		remote, buf = advance(remote, n), buf[n:]
		if len(remote) == 0 {
			break
		}
		first := &remote[0]
		n, err := p.readProtected(uint64(first.Base), buf[:first.Len])
		if err != nil {
			return nil, err
		}
		if n == 0 {
			missing = append(missing, pageserver.Range{First: pageserver.PageNo(first.Base / image.PageSize), Pages: 1})
			n = image.PageSize
		}
		remote, buf = advance(remote, n), buf[n:]
	}
	return missing, nil
}

// readMost reads up to the first page that cannot be read and returns how many
// bytes that were.
func (p *process) readMost(remote []unix.RemoteIovec, buf []byte) (int, error) {
	local := []unix.Iovec{{Base: &buf[0]}}
	local[0].SetLen(len(buf))
	n, err := unix.ProcessVMReadv(p.Living, local, remote, 0)
	switch {
	case errors.Is(err, unix.EFAULT):
		return 0, nil
	case errors.Is(err, unix.ESRCH):
		return 0, errors.Join(p.Check(), fmt.Errorf("%w: process %d has exited", tracee.ErrChanged, p.PID))
	case err != nil:
		return 0, fmt.Errorf("reading memory of process %d: %w", p.PID, err)
	}
	return n &^ (image.PageSize - 1), nil
}

// readProtected reads adjacent pages as far as there are any.
func (p *process) readProtected(addr uint64, buf []byte) (int, error) {
	n, err := unix.Pread(int(p.Mem.Fd()), buf, int64(addr))
	switch {
	case errors.Is(err, unix.EIO), errors.Is(err, unix.EFAULT):
		return 0, nil
	case err != nil:
		return 0, fmt.Errorf("reading memory of process %d: %w", p.PID, err)
	case n == 0:
		return 0, errors.Join(p.Check(), fmt.Errorf("%w: the memory of process %d is gone", tracee.ErrChanged, p.PID))
	}
	return n &^ (image.PageSize - 1), nil
}

// advance takes n bytes off the front.
func advance(remote []unix.RemoteIovec, n int) []unix.RemoteIovec {
	for n > 0 {
		step := min(n, remote[0].Len)
		remote[0].Base += uintptr(step)
		remote[0].Len -= step
		n -= step
		if remote[0].Len == 0 {
			remote = remote[1:]
		}
	}
	return remote
}

// read reads pages of an object and remembers what they were.
func (o *object) read(wanted []pageserver.Range, buf []byte) (missing []pageserver.Range, err error) {
	for _, r := range wanted {
		part := buf[:r.Pages*image.PageSize]
		buf = buf[len(part):]
		n, err := o.file.ReadAt(part, int64(r.First)*image.PageSize)
		if err != nil && !errors.Is(err, io.EOF) {
			return nil, fmt.Errorf("reading object %s: %w", o.file.Name(), err)
		}
		n = o.within(n, uint64(r.First)*image.PageSize)
		there := (n + image.PageSize - 1) / image.PageSize
		clear(part[n : there*image.PageSize])
		if rest := r.Pages - uint64(there); rest > 0 {
			missing = append(missing, pageserver.Range{First: r.First + pageserver.PageNo(there), Pages: rest})
		}
		o.hashes.note(uint64(r.First), part[:there*image.PageSize])
	}
	return missing, nil
}
