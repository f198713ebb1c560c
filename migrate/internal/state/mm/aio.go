package mm

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// AsyncIO handles contexts of io_setup(2), with the events that the program has not fetched. It knows each by the address of its ring, which
// is not among the mappings of an image. Requests that are under way are waited for, before anything is read that they change.
var AsyncIO = kind.Process{
	Name:   "AIO contexts",
	PartOf: image.SharesMemory,
	Dump: func(d *kind.ProcessDump) error {
		for i := range d.Process.Memory.AIO {
			if err := readRing(d.Target, &d.Process.Memory.AIO[i]); err != nil {
				return err
			}
		}
		return nil
	},
	Check: func(c *kind.Check, p *image.Process) {
		for _, a := range p.Memory.AIO {
			if here := ringBytes(a.Requests); here > a.Ring.Bytes() {
				c.Block(migrate.CodeMapping, "choose a host with fewer CPUs", "an AIO ring of process %d is %d bytes, but would need %d on the destination", p.PID, a.Ring.Bytes(), here)
			} else if here < a.Ring.Bytes() {
				c.Warn(migrate.CodeRecreated, "", "an AIO ring of process %d shrinks from %d to %d bytes on the destination, which has fewer CPUs; its indices wrap earlier", p.PID, a.Ring.Bytes(), here)
			}
		}
	},
	Restore: func(r *kind.ProcessRestore) error {
		s := r.Script()
		for _, a := range r.Process.Memory.AIO { // so that none is made where another one belongs
			s.Call(unix.SYS_MMAP, uintptr(a.Ring.Start), uintptr(a.Ring.Bytes()), unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_FIXED_NOREPLACE, ^uintptr(0), 0)
		}
		err := s.Run()
		for i := 0; i < len(r.Process.Memory.AIO) && err == nil; i++ {
			err = makeContext(r, &r.Process.Memory.AIO[i])
		}
		return err
	},
}

// Where the parts of a struct aio_ring are (fs/aio.c).
const (
	ringHead   = 8
	ringTail   = 12
	ringEvents = 32
)

func isRing(v *procfs.VMA) bool { return strings.HasPrefix(v.Name, "/[aio]") }

// ringBytes is how large this host makes one (ioctx_alloc, aio_setup_ring).
func ringBytes(requests int) uint64 {
	possible, _ := os.ReadFile("/sys/devices/system/cpu/possible") // or it cannot be moved to its place
	events := 2*max(requests, 4*len(kind.ParseProcessors(string(possible)))) + 2
	return uint64(ringEvents+events*image.AIOEventBytes+image.PageSize-1) &^ (image.PageSize - 1)
}

// requestsTake is for how long a stopped process waits for them.
const requestsTake = time.Second

// AwaitRequests waits until stopped processes have no asynchronous I/O under way: devices write to their memory, and no page
// table shows it. What does not end is a blocker.
func AwaitRequests(ctx context.Context, d *kind.TreeDump, pids []int) error {
	for _, pid := range pids {
		if _, err := idleContexts(ctx, d, procfs.Process{PID: pid}); err != nil && !errors.Is(err, errors.ErrUnsupported) && !kind.IsGone(err) {
			return err
		}
	}
	return nil
}

// dumpContexts does that for one whose mappings were just read, and returns its contexts.
func dumpContexts(ctx context.Context, d *kind.TreeDump, p procfs.Process) ([]image.AIOContext, error) {
	if !MappingsOf(d).rings[p.PID] {
		return nil, nil
	}
	all, err := idleContexts(ctx, d, p)
	if errors.Is(err, errors.ErrUnsupported) {
		d.Block(migrate.CodeMapping, "disable native AIO in the program, or use a kernel with BTF (CONFIG_DEBUG_INFO_BTF)", "process %d has an AIO context whose requests cannot be read on this kernel", p.PID)
		return nil, nil
	}
	return all, err
}

func idleContexts(ctx context.Context, d *kind.TreeDump, p procfs.Process) ([]image.AIOContext, error) {
	for began := time.Now(); ; {
		all, underWay, err := d.Readers.Pending.Contexts(p)
		if err != nil || underWay == 0 || len(d.Blockers) > 0 { // nobody is to stand still in vain
			return all, err
		}
		if time.Since(began) > requestsTake {
			d.Block(migrate.CodeProcessState, "try again after the requests complete or the program cancels them (io_cancel(2))", "%d AIO requests of process %d did not complete within %v", underWay, p.PID, requestsTake)
			return all, nil
		}
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-time.After(100 * time.Microsecond):
		}
	}
}

// readRing reads the events.
func readRing(p *parasite.Process, a *image.AIOContext) error {
	ring := make([]byte, a.Ring.Bytes())
	if err := p.ReadMemory(uintptr(a.Ring.Start), ring); err != nil {
		return err
	}
	events := ring[ringEvents:]
	place := func(at int) int {
		return int(binary.NativeEndian.Uint32(ring[at:])) * image.AIOEventBytes % len(events)
	}
	a.Head = place(ringHead) / image.AIOEventBytes
	if head, tail := place(ringHead), place(ringTail); head <= tail {
		a.Events = slices.Clone(events[head:tail])
	} else {
		a.Events = slices.Concat(events[head:], events[:tail])
	}
	return nil
}

func makeContext(r *kind.ProcessRestore, a *image.AIOContext) error {
	b := r.Batch()
	out := b.Space(8)
	b.Call(unix.SYS_IO_SETUP, uintptr(a.Requests), out)
	made := b.Call(unix.SYS_EVENTFD2, 0, 0)
	if err := b.RunAll(r.Ctx); err != nil {
		return fmt.Errorf("creating an AIO context for %d requests (check fs.aio-max-nr): %w", a.Requests, err)
	}
	ready, _ := b.Result(made)
	ring, bytes := uintptr(a.Ring.Start), uintptr(ringBytes(a.Requests))
	if bytes > uintptr(a.Ring.Bytes()) {
		return fmt.Errorf("the AIO ring is %d bytes on the destination, expected %d", bytes, a.Ring.Bytes())
	}
	s := r.Script()
	s.Call(unix.SYS_MUNMAP, ring, uintptr(a.Ring.Bytes()))
	s.Call(unix.SYS_MREMAP, uintptr(kind.Uint64s(b.Read(out, 8))[0]), bytes, bytes, unix.MREMAP_MAYMOVE|unix.MREMAP_FIXED, ring)
	// Only completions advance the kernel's tail index, and only fetching them advances the head.
	slots := int(bytes-ringEvents) / image.AIOEventBytes
	head := a.Head % slots
	complete(s, a, ready, head, true)
	complete(s, a, ready, len(a.Events)/image.AIOEventBytes, false)
	s.Call(unix.SYS_CLOSE, ready)
	if err := s.Run(); err != nil {
		return err
	}
	var indices [8]byte
	if err := r.Shell.ReadMemory(ring+ringHead, indices[:]); err != nil {
		return err
	}
	tail := (head + len(a.Events)/image.AIOEventBytes) % slots
	if gotHead, gotTail := binary.NativeEndian.Uint32(indices[:]), binary.NativeEndian.Uint32(indices[4:]); int(gotHead) != head || int(gotTail) != tail {
		return fmt.Errorf("the AIO ring has head %d and tail %d, expected %d and %d", gotHead, gotTail, head, tail)
	}
	beforeWrap := min(len(a.Events), (slots-head)*image.AIOEventBytes)
	return errors.Join(
		r.Shell.WriteMemory(ring+ringEvents+uintptr(head*image.AIOEventBytes), a.Events[:beforeWrap]),
		r.Shell.WriteMemory(ring+ringEvents, a.Events[beforeWrap:]))
}

// complete adds n events to a ring by polling a descriptor that is ready, and may fetch them again.
func complete(s *kind.Script, a *image.AIOContext, ready uintptr, n int, fetch bool) {
	const poll = 5 // IOCB_CMD_POLL, of a struct iocb (include/uapi/linux/aio_abi.h)
	request := [8]uint64{2: poll | uint64(ready)<<32, 3: unix.POLLOUT}
	ring, atOnce := uintptr(a.Ring.Start), 1 // io_submit(2) fails outright only for its first request
	if fetch {
		atOnce = min(a.Requests, 128)
	}
	for ; n > 0; n -= atOnce {
		count := min(n, atOnce)
		s.Add(func(b *parasite.Batch) {
			pointer := binary.NativeEndian.AppendUint64(nil, uint64(parasite.Struct(b, &request)))
			b.Call(unix.SYS_IO_SUBMIT, ring, uintptr(count), b.Bytes(slices.Repeat(pointer, count)))
			if fetch {
				b.Call(unix.SYS_IO_GETEVENTS, ring, 0, uintptr(count), b.Space(count*image.AIOEventBytes), 0)
			}
		})
	}
}
