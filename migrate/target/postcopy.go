package target

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/postcopy"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/uffd"
	"github.com/pagurus-project/pagurus/pageserver"
)

// Post-copy outlasts the Shell, so the Host keeps its state:
//
//	Reserve        creates the pager
//	FetchMemory    gives it a connection, at any time and any number of times
//	withPostCopy   registers the missing pages, before the restore can touch them
//	Commit         starts the background transfer
//	ForgetMemory   removes it

// PagerName is the name of the helper processes that exist during post-copy.
const PagerName = postcopy.KeeperName

// pagers are the pagers of a Host, by migration.
type pagers struct {
	mu  sync.Mutex
	all map[string]*postcopy.Pager
}

var probePostCopy = sync.OnceValue(func() error { return uffd.Probe(uffd.Events) })

func checkPostCopy(c *kind.Check, o migrate.Options) {
	if o.Mode.Lazy() && probePostCopy() != nil {
		c.Block(migrate.CodeProcessState, "use --mode pre-copy, with --auto-converge if needed", "--mode %s needs userfaultfd on the destination: %v", o.Mode, probePostCopy())
	}
	if o.Mode.Lazy() && c.Image != nil {
		if path := postcopy.MemoryFile(c.Image); path != "" {
			c.Block(migrate.CodeDescriptor, "use --mode pre-copy, with --auto-converge if needed", "the process has %s open, which cannot read the pages that --mode %s leaves missing", path, o.Mode)
		}
	}
}

// pager returns the pager of a migration. Unless create is set, it recovers that of an earlier agent if there is none.
// A new one for a workload needs the cgroups of its processes.
func (h *Host) pager(migration string, create bool, groups ...string) (p *postcopy.Pager, err error) {
	h.pagers.mu.Lock()
	defer h.pagers.mu.Unlock()
	if p = h.pagers.all[migration]; p != nil && !create {
		return p, nil
	}
	c := postcopy.Config{
		StateFile: filepath.Join(h.state, migration+".pages"), Group: h.groups.Child(migration), KeeperGroup: h.groups.Child(migration + ".pages"),
		WorkloadGroups: groups,
	}
	if create {
		kind.ReserveDescriptors(postcopy.Descriptors)
		p = postcopy.New(c)
	} else if p, err = postcopy.Recover(c); err != nil {
		return nil, err
	}
	if h.pagers.all == nil {
		h.pagers.all = make(map[string]*postcopy.Pager)
	}
	h.pagers.all[migration] = p
	return p, nil
}

// FetchMemory receives missing pages over a connection to the source's Migration.ServeMemory.
// It returns nil when post-copy is over, and closes the connection.
func (h *Host) FetchMemory(ctx context.Context, migration string, conn net.Conn) error {
	p, err := h.pager(migration, false)
	if err != nil {
		return errors.Join(err, conn.Close())
	}
	return p.Fetch(ctx, conn)
}

// AwaitMemory returns the state of post-copy when that is over or ctx has ended.
// After a restart of the agent, the first call resumes the handling of faults.
func (h *Host) AwaitMemory(ctx context.Context, migration string) (migrate.PostCopy, error) {
	p, err := h.pager(migration, false)
	if err != nil {
		return migrate.PostCopy{}, err
	}
	select {
	case <-p.Over():
	case <-ctx.Done():
	}
	return p.Status(), nil
}

// AbandonMemory kills the processes of a migration if they still lack pages.
func (h *Host) AbandonMemory(migration string, why error) error {
	p, err := h.pager(migration, false)
	if err == nil {
		p.Abandon(why)
	}
	return err
}

// ForgetMemory abandons post-copy if it is not over, and removes its state.
func (h *Host) ForgetMemory(migration string) error {
	p, err := h.pager(migration, false)
	if err == nil {
		err = p.Remove(errors.New("the migration ended without its source"))
	}
	if err == nil {
		h.pagers.mu.Lock()
		defer h.pagers.mu.Unlock()
		delete(h.pagers.all, migration)
	}
	return err
}

func (p *pagers) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, pager := range p.all {
		pager.Close()
	}
}

// A pager is a [postcopy.Pager], or a workerPager.
type pager interface {
	Arm([]postcopy.Process, postcopy.Missing) error
	Start()
	Abandon(why error)
}

// lazyMemory is a Shell's part in post-copy.
type lazyMemory struct {
	pager   pager // nil in pre-copy mode and after Recover
	forget  func() error
	missing postcopy.Missing
}

func (s *Shell) preparePostCopy(ctx context.Context) error {
	switch {
	case !s.config.Options.Mode.Lazy():
		return nil
	case s.managed.workload == nil:
		p, err := s.host.pager(s.config.Migration, true)
		if err == nil {
			s.lazy.pager, s.lazy.forget = p, func() error { return s.host.ForgetMemory(s.config.Migration) }
		}
		return err
	case s.managed.Pager == nil:
		return errors.New("post-copy is not configured for this workload")
	}
	p := workerPager(s.managed.Pager)
	s.lazy.pager, s.lazy.forget = p, p.forget
	return p(ctx, PagerRequest{Step: pagerCreate, Groups: s.group.Dirs()})
}

func (l *lazyMemory) noteMissing(payload []byte) (err error) {
	if l.pager == nil {
		return errors.New("the source withholds pages, but the migration's mode is pre-copy")
	}
	l.missing, err = postcopy.DecodeMissing(payload)
	return err
}

func (l *lazyMemory) start() {
	if l.pager != nil {
		l.pager.Start()
	}
}

// discardPostCopy removes the pager of a skeleton that never runs.
func (s *Shell) discardPostCopy() error {
	if s.lazy.pager == nil {
		return nil // the agent has the host forget a recovered one
	}
	return s.lazy.forget()
}

// withPostCopy makes the missing pages fault, and then calls restore. If ctx ends
// meanwhile, the skeleton is killed, because the restore may be waiting for a page.
func (s *Shell) withPostCopy(ctx context.Context, restore func() error) error {
	if s.lazy.pager == nil {
		return restore()
	}
	var processes []postcopy.Process
	for _, id := range slices.Sorted(maps.Keys(s.lazy.missing)) {
		p, err := s.memory.registerMissing(ctx, id, s.lazy.missing[id])
		if err != nil {
			for _, p := range processes {
				_ = p.File.Close()
			}
			return fmt.Errorf("preparing post-copy: %w", err)
		}
		processes = append(processes, p)
	}
	if err := s.lazy.pager.Arm(processes, s.lazy.missing); err != nil {
		return fmt.Errorf("preparing post-copy: %w", err)
	}
	s.lazy.missing = nil
	stop := context.AfterFunc(ctx, func() { s.lazy.pager.Abandon(context.Cause(ctx)) })
	err := restore()
	if !stop() {
		return context.Cause(ctx)
	}
	return err
}

// registerMissing discards the skeleton's stale versions of missing pages and registers their mappings.
func (m *memory) registerMissing(ctx context.Context, id pageserver.SpaceID, missing pageserver.PageSet) (postcopy.Process, error) {
	s, err := m.find(id, nil)
	if err != nil || s.process == nil {
		return postcopy.Process{}, fmt.Errorf("memory space %d is not that of a process", id)
	}
	p := postcopy.Process{PID: s.process.PID(), Space: id}
	var covered uint64
	for i := range s.room {
		if mapping := &s.room[i]; postcopy.Eligible(mapping) && missing.Overlaps(pageRange(mapping.AddressRange)) {
			p.Regions = append(p.Regions, mapping.AddressRange)
			for r := range missing.Within(pageRange(mapping.AddressRange)) {
				covered += r.Pages
			}
		}
	}
	if covered != missing.Len() {
		return p, fmt.Errorf("process %d lacks pages outside its private anonymous mappings", p.PID)
	}
	p.Regions = addrset.Union(p.Regions)
	// A transparent huge page also makes pages present that were never placed, and khugepaged
	// creates more until a range is registered. So the page tables have the last word.
	const tries = 8
	stale := missing.Intersect(s.placed)
	for range tries {
		s.vanish = stale
		if err := m.settle(ctx); err != nil {
			return p, err
		}
		if p.File, err = s.process.register(ctx, uffd.Events, p.Regions); err != nil {
			return p, err
		}
		if stale, err = s.process.present(missing); err == nil && len(stale) == 0 {
			return p, nil
		}
		p.File.Unregister(p.Regions)
		if err := errors.Join(err, p.File.Close()); err != nil {
			return p, err
		}
	}
	return p, fmt.Errorf("the kernel keeps populating the missing pages of process %d", p.PID)
}

// present returns those of some pages that would not fault.
func (p *process) present(pages pageserver.PageSet) (pageserver.PageSet, error) {
	pagemap, err := os.Open(procfs.Process{PID: p.PID()}.Path("pagemap"))
	if err != nil {
		return nil, err
	}
	defer pagemap.Close()
	const presentOrSwapped, entryBytes, windowPages = 3 << 62, 8, 4096
	found, entries := make(pageserver.PageSet), make([]byte, windowPages*entryBytes)
	var first, end pageserver.PageNo // the pages in entries
	for r := range pages.All() {
		for page := r.First; page < r.First+pageserver.PageNo(r.Pages); page++ {
			if page >= end {
				n, err := pagemap.ReadAt(entries, int64(page)*entryBytes)
				if n < entryBytes {
					return nil, fmt.Errorf("reading the page table of process %d: %w", p.PID(), err)
				}
				first, end = page, page+pageserver.PageNo(n/entryBytes)
			}
			if binary.NativeEndian.Uint64(entries[(page-first)*entryBytes:])&presentOrSwapped != 0 {
				found.Add(pageserver.Range{First: page, Pages: 1})
			}
		}
	}
	return found, nil
}

// register returns a userfaultfd of the skeleton process with which the regions are registered.
func (p *process) register(ctx context.Context, features uffd.Features, regions []image.AddressRange) (*uffd.File, error) {
	inside, err := p.createUserfaultfd(ctx)
	if err != nil {
		return nil, fmt.Errorf("creating a userfaultfd in process %d: %w", p.PID(), err)
	}
	own := -1
	table, err := procfs.Process{PID: p.PID()}.OpenTable()
	if err == nil {
		own, err = unix.PidfdGetfd(table, int(inside), 0)
		_ = unix.Close(table)
	}
	_, closeErr := p.First().Syscall(ctx, unix.SYS_CLOSE, inside)
	if err != nil {
		return nil, fmt.Errorf("duplicating the userfaultfd of process %d: %w", p.PID(), err)
	}
	f, err := uffd.Enable(own, features)
	if err != nil {
		return nil, err
	}
	err = closeErr
	for i := 0; err == nil && i < len(regions); i++ {
		if err = f.Register(regions[i]); err != nil {
			err = fmt.Errorf("registering %#x-%#x of process %d: %w", regions[i].Start, regions[i].End, p.PID(), err)
		}
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

func openUserfaultfdDevice() (*os.File, error) {
	const path = "/dev/userfaultfd"
	device, err := os.OpenFile(path, os.O_RDWR, 0)
	if errors.Is(err, os.ErrNotExist) { // PrivateDevices= hides it from a worker
		if agents, err := os.OpenFile(procfs.Process{PID: os.Getppid()}.Path("root"+path), os.O_RDWR, 0); err == nil {
			return agents, nil
		}
	}
	return device, err
}

// checkUserfaultfdDevice reports a unit with a user namespace whose skeleton could not get a userfaultfd.
func checkUserfaultfdDevice(c *kind.Check, o migrate.Options) {
	w := c.Image.Workload
	if !o.Mode.Lazy() || !w.Has("user") && !slices.ContainsFunc(w.With, func(c image.Companion) bool { return slices.Contains(c.Namespaces, "user") }) {
		return
	}
	device, err := openUserfaultfdDevice()
	if err == nil {
		err = device.Close()
	}
	if err != nil {
		c.Block(migrate.CodeKernelFeature, "use --mode pre-copy, or let the destination's agent open that device of Linux 6.1 and later", "--mode %s for a unit with PrivateUsers= needs a device: %v", o.Mode, err)
	}
}

// createUserfaultfd creates one that also handles the kernel's accesses. In a user namespace that takes the device.
func (p *process) createUserfaultfd(ctx context.Context) (uintptr, error) {
	const flags = unix.O_CLOEXEC | unix.O_NONBLOCK
	fd, err := p.First().Syscall(ctx, unix.SYS_USERFAULTFD, flags)
	if !errors.Is(err, unix.EPERM) {
		return fd, err
	}
	device, err := openUserfaultfdDevice()
	if err != nil {
		return 0, err
	}
	defer device.Close()
	inside, err := kind.Give(ctx, p.Process, int(device.Fd()))
	if err != nil {
		return 0, err
	}
	fd, err = p.First().Syscall(ctx, unix.SYS_IOCTL, inside, uffd.DeviceNew, flags)
	_, closeErr := p.First().Syscall(ctx, unix.SYS_CLOSE, inside)
	return fd, errors.Join(err, closeErr)
}
