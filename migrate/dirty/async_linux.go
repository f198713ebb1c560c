package dirty

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// Async tracks by userfaultfd write protection and PAGEMAP_SCAN
// (Documentation/admin-guide/mm/pagemap.rst, "Pagemap Scan IOCTL").
//
//	Collect:  registered? ──no──▶ register, everything counts as written
//	              │yes
//	              ▼
//	          find written pages that hold something, and protect them again, at once
//	Final:    find written pages, and which of them hold something
type Async struct {
	proc    procfs.Process
	uffd    *os.File
	pagemap *os.File
	guards  bool // the kernel tells guard pages apart
	// copies are the private copies of file pages that were reported. When such
	// a mapping gives one up, the kernel keeps the protection in place of the
	// page (zap_install_uffd_wp_if_needed, mm/memory.c), and it does not count
	// as written.
	copies []Range
	// tables are the parts of anonymous memory that have page tables, of which
	// pages that hold nothing are protected too.
	tables []Range

	keepsTables bool    // see KeepsTables
	holes       []Range // see SkipHoles
}

// NewAsync takes over a userfaultfd that was made inside process pid.
func NewAsync(uffd *os.File, pid int) (*Async, error) {
	// Only these: of the features that the kernel would return, some make the
	// target wait for a reader.
	arg := uffdioAPIArg{api: uffdAPI, features: uffdFeatureWPFault | uffdFeatureWPUnpopulated | uffdFeatureWPAsync}
	if err := openAPI(int(uffd.Fd()), &arg); err != nil {
		return nil, fmt.Errorf("enabling asynchronous userfaultfd write protection: %w", err)
	}
	a, err := NewUntracked(pid)
	if err == nil {
		a.uffd = uffd
	}
	return a, err
}

// NewUntracked is for a process that is frozen already: to Final all that it has is fresh.
func NewUntracked(pid int) (*Async, error) {
	pagemap, err := os.Open(procfs.Process{PID: pid}.Path("pagemap"))
	if err != nil {
		return nil, err
	}
	a := &Async{proc: procfs.Process{PID: pid}, pagemap: pagemap}
	a.guards = a.knowsGuards()
	return a, nil
}

// knowsGuards reports whether the kernel knows the category at all (Linux 6.15).
func (a *Async) knowsGuards() bool {
	arg := scanArg{start: 0, end: image.PageSize, categoryAnyOfMask: pageIsPresent, returnMask: pageIsGuard}
	_, err := scanOnce(a.pagemap, &arg, make([]pageRegion, 1))
	return err == nil
}

var _ Tracker = (*Async)(nil)

// NeedsStop is false: protection and report are one step for each page.
func (a *Async) NeedsStop() bool { return false }

// SeesSharedWrites is true.
func (a *Async) SeesSharedWrites() bool { return true }

// Close unregisters everything, since it closes the last descriptor of the
// userfaultfd. The kernel walks the page tables for it: some 14 ms a GiB.
func (a *Async) Close() error {
	if a.uffd == nil {
		return a.pagemap.Close()
	}
	return errors.Join(a.uffd.Close(), a.pagemap.Close())
}

// Collect implements [Tracker].
func (a *Async) Collect(ctx context.Context, mappings []image.Mapping) ([]Changes, error) {
	a.holes = nil
	all := make([]Changes, len(mappings))
	var fresh []int
	for i := range mappings {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		m := &mappings[i]
		if unwritable(m) {
			continue
		}
		again := scanArg{
			flags:             scanCheckWPAsync | scanWPMatching,
			categoryMask:      pageIsWritten,
			categoryAnyOfMask: holding(m),
		}
		err := a.scan(m.AddressRange, again, m, &all[i])
		if errors.Is(err, unix.EPERM) { // it was made since, at least in part
			fresh = append(fresh, i)
			continue
		}
		if err == nil {
			err = a.protectHoles(m, &all[i])
		}
		if err != nil {
			return nil, fmt.Errorf("scanning %#x-%#x: %w", m.Start, m.End, err)
		}
	}
	protectable, err := a.registerAll(mappings, fresh)
	if err != nil {
		return nil, fmt.Errorf("registering new mappings: %w", err)
	}
	for _, i := range fresh {
		m := &mappings[i]
		all[i] = Changes{Fresh: []Range{m.AddressRange}}
		first := scanArg{categoryAnyOfMask: holding(m)}
		if protectable[i] {
			first.flags = scanWPMatching
		}
		a.tables = subtract(a.tables, all[i].Fresh)
		var stale []Range
		first.returnMask = a.returned(m) | pageIsWritten
		err := a.walk(m.AddressRange, first, func(r *pageRegion) {
			if protectable[i] && r.categories&pageIsWritten == 0 {
				stale = push(stale, r.start, r.end)
			}
			all[i].sort(m, r)
		})
		if err == nil {
			err = a.protectAnew(m, stale)
		}
		if err == nil && protectable[i] {
			err = a.protectHoles(m, &all[i])
		}
		if err != nil {
			return nil, fmt.Errorf("scanning %#x-%#x: %w", m.Start, m.End, err)
		}
	}
	if err := a.recheckCopies(mappings, all, nil); err != nil {
		return nil, err
	}
	a.noteCopies(mappings, all)
	return all, nil
}

// protectAnew protects pages that look protected and may not be: when a mapping is moved or merged, the kernel can forget that it
// was registered and leave the bits of its pages, which nobody takes away when they are written to then.
func (a *Async) protectAnew(m *image.Mapping, stale []Range) error {
	for _, r := range stale {
		err := unprotect(int(a.uffd.Fd()), r)
		if errors.Is(err, unix.ENOENT) { // it is gone, at least in part, and what is there by now is fresh the next time
			continue
		}
		if err == nil {
			err = a.walk(r, scanArg{flags: scanWPMatching, categoryAnyOfMask: holding(m), returnMask: pageIsWritten}, func(*pageRegion) {})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// protectHoles protects what lies between pages that hold something, where the
// page tables for it are there: a page that was never touched counts as written,
// and in fragmented memory those would make the last scan look at everything.
func (a *Async) protectHoles(m *image.Mapping, c *Changes) error {
	if m.Shared {
		return a.protectUnmapped(m, c)
	}
	if m.Backing != image.BackingAnonymous {
		return nil
	}
	// What is no longer tracked is passed over, and fresh the next time.
	const kinds = pageIsPresent | pageIsSwapped
	arg := scanArg{flags: scanWPMatching, categoryMask: pageIsWritten, returnMask: kinds | a.returned(m)}
	found := Changes{}
	met := subtract(clip(tablesOf(c.Content), m.AddressRange), a.tables)
	for _, r := range met {
		err := a.walk(r, arg, func(p *pageRegion) {
			if p.categories&kinds != 0 { // since it was looked at
				found.sort(m, p)
			}
		})
		if err != nil {
			return err
		}
	}
	c.Content, c.Guards = join(append(subtract(c.Content, found.Guards), found.Content...)), join(append(subtract(c.Guards, found.Content), found.Guards...))
	a.tables = join(append(a.tables, met...))
	return nil
}

// protectUnmapped reports and protects the pages of a shared mapping whose page
// table entries are empty. Linux 6.12 counts these as written only in a scan for
// that category alone, so they would all be left to Final, during the freeze.
func (a *Async) protectUnmapped(m *image.Mapping, c *Changes) error {
	var written []Range
	arg := scanArg{flags: scanWPMatching, categoryMask: pageIsWritten, returnMask: pageIsWritten}
	err := a.walk(m.AddressRange, arg, func(r *pageRegion) { written = push(written, r.start, r.end) })
	c.Content = join(append(c.Content, subtract(written, c.Guards)...))
	return err
}

// tableBytes is what a page table maps.
const tableBytes = 1 << 21

// tablesOf is the memory for which the page tables have entries that have these
// ranges, which are in order.
func tablesOf(ranges []Range) []Range {
	const mask = tableBytes - 1
	var tables []Range
	for _, r := range ranges {
		start, end := r.Start&^mask, (r.End+mask)&^mask
		if n := len(tables); n > 0 && start <= tables[n-1].End {
			tables[n-1].End = end
			continue
		}
		tables = append(tables, Range{Start: start, End: end})
	}
	return tables
}

// unwritable reports that nothing can ever be stored through a mapping: one of
// a file or object that was opened for reading only or is sealed. The kernel
// refuses to register it.
func unwritable(m *image.Mapping) bool { return m.Shared && m.Flags&image.FlagMayWrite == 0 }

// KeepsTables tells the tracker that the process has not dropped a page of a shared mapping since
// the first Collect (madvise(2), mremap(2)). Final then need not look for freed page tables there.
func (a *Async) KeepsTables(keeps bool) { a.keepsTables = keeps }

// Final implements [Tracker]. The work is divided among the processors. It changes nothing, so
// it may be called for some mappings and then for others.
func (a *Async) Final(ctx context.Context, mappings []image.Mapping) ([]Changes, error) {
	all, done := make([]Changes, len(mappings)), make([]bool, len(mappings))
	runs := runsOf(mappings)
	const runsPerWorker = 8
	err := spread(ctx, len(runs), len(runs)/runsPerWorker, func(i int) error {
		r := runs[i]
		ok, err := a.finalRun(mappings[r.first:r.end], all[r.first:r.end])
		if err != nil {
			return fmt.Errorf("scanning %#x-%#x: %w", mappings[r.first].Start, mappings[r.end-1].End, err)
		}
		for at := r.first; at < r.end; at++ {
			done[at] = ok
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	pieces := slices.DeleteFunc(cut(mappings, runtime.GOMAXPROCS(0)), func(p piece) bool { return done[p.mapping] })
	results := make([]Changes, len(pieces))
	var bytes uint64
	for _, p := range pieces {
		bytes += p.Bytes()
	}
	const bytesPerWorker = 128 << 20
	err = spread(ctx, len(pieces), int(bytes/bytesPerWorker), func(i int) (err error) {
		m := mappings[pieces[i].mapping]
		m.AddressRange = pieces[i].Range
		if results[i], err = a.final(&m); err != nil {
			return fmt.Errorf("scanning %#x-%#x: %w", m.Start, m.End, err)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	for i, p := range pieces {
		c, r := &all[p.mapping], &results[i]
		c.Fresh = append(c.Fresh, r.Fresh...)
		c.Content = append(c.Content, r.Content...)
		c.Gone = append(c.Gone, r.Gone...)
		c.Guards = append(c.Guards, r.Guards...)
	}
	return all, a.recheckCopies(mappings, all, done)
}

// spread calls f for 0 to n-1, in the caller's goroutine and in further ones up to a number of workers.
func spread(ctx context.Context, n, workers int, f func(i int) error) error {
	var next atomic.Int64
	work := func() error {
		for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			if err := f(i); err != nil {
				return err
			}
		}
		return nil
	}
	var group errgroup.Group
	for range min(n, workers, runtime.GOMAXPROCS(0)) - 1 {
		group.Go(work)
	}
	return cmp.Or(work(), group.Wait())
}

// recheckCopies looks whether the private copies of file pages are still
// there. checked, if not nil, says of which mappings that is known.
func (a *Async) recheckCopies(mappings []image.Mapping, all []Changes, checked []bool) error {
	for i := range mappings {
		m, c := &mappings[i], &all[i]
		if !copiesFile(m) || checked != nil && checked[i] {
			continue
		}
		for _, r := range a.unreportedCopies(m, c) {
			if err := a.recheck(r, c); err != nil {
				return fmt.Errorf("scanning %#x-%#x: %w", r.Start, r.End, err)
			}
		}
		c.Gone, c.Content = join(c.Gone), join(c.Content)
	}
	return nil
}

// unreportedCopies are the known copies in a mapping that its changes do not mention.
func (a *Async) unreportedCopies(m *image.Mapping, c *Changes) []Range {
	return subtract(subtract(subtract(clip(a.copies, m.AddressRange), c.Fresh), c.Content), c.Gone)
}

// noteCopies remembers the copies that exist after a round.
func (a *Async) noteCopies(mappings []image.Mapping, all []Changes) {
	var copies []Range
	for i := range mappings {
		if m, c := &mappings[i], &all[i]; copiesFile(m) {
			copies = append(copies, subtract(join(append(a.unreportedCopies(m, c), c.Content...)), c.Gone)...)
		}
	}
	a.copies = copies
}

func (a *Async) recheck(r Range, c *Changes) error {
	var there []Range
	const kinds = pageIsPresent | pageIsSwapped
	err := a.walk(r, scanArg{categoryAnyOfMask: kinds, returnMask: kinds | pageIsFile}, func(p *pageRegion) {
		switch {
		case p.categories&pageIsSwapped != 0:
			// A copy on a swap device looks like the protection of a page that
			// was given up. Read once more, it is right in either case.
			c.Content = append(c.Content, Range{Start: p.start, End: p.end})
			there = push(there, p.start, p.end)
		case p.categories&pageIsFile == 0:
			there = push(there, p.start, p.end)
		}
	})
	c.Gone = append(c.Gone, subtract([]Range{r}, there)...)
	return err
}

func (a *Async) final(m *image.Mapping) (Changes, error) {
	if unwritable(m) {
		return Changes{}, nil
	}
	written, err := a.written(m.AddressRange)
	c := Changes{}
	if errors.Is(err, unix.EPERM) {
		c.Fresh = []Range{m.AddressRange}
		return c, a.scan(m.AddressRange, scanArg{categoryAnyOfMask: holding(m)}, m, &c)
	}
	if err != nil {
		return c, err
	}
	freed, err := a.freedTables(m)
	if err != nil {
		return c, err
	}
	written = join(append(written, freed...))
	if m.Shared {
		c.Content = written
		return c, nil
	}
	// Pages that never held anything count as written: they were not there to be
	// protected. In fragmented memory they make so many ranges that asking for
	// each of them costs more than asking for all at once.
	ask := written
	if len(written) > fewRanges {
		ask = []Range{{Start: written[0].Start, End: written[len(written)-1].End}}
	}
	// What is there decides what is gone, so it is asked without regard to what
	// was written: the kernel's two ways to tell that do not always agree.
	var there []Range
	rest := written
	for _, w := range ask {
		arg := scanArg{categoryAnyOfMask: pageIsPresent | pageIsSwapped, returnMask: a.returned(m)}
		err := a.walk(w, arg, func(r *pageRegion) {
			there = push(there, r.start, r.end)
			for len(rest) > 0 && rest[0].End <= r.start {
				rest = rest[1:]
			}
			for _, part := range rest {
				if part.Start >= r.end {
					break
				}
				c.sort(m, &pageRegion{start: max(part.Start, r.start), end: min(part.End, r.end), categories: r.categories})
			}
		})
		if err != nil {
			return c, err
		}
	}
	c.Gone = join(append(c.Gone, subtract(written, there)...))
	return c, nil
}

// freedTables is the memory that has lost its protection together with its page
// tables, which most kernels do not count as written (pagemap_scan_pte_hole,
// fs/proc/task_mmu.c): that of the tables which held something and have no entry
// now. The kernel stops at the first that it finds.
func (a *Async) freedTables(m *image.Mapping) ([]Range, error) {
	if m.Shared && a.keepsTables {
		return nil, nil
	}
	protected := []Range{m.AddressRange}
	if !m.Shared {
		protected = clip(a.tables, m.AddressRange)
	}
	var freed []Range
	var found [1]pageRegion
	for _, r := range protected {
		for at := r.Start; at < r.End; {
			end := min(r.End, at&^(tableBytes-1)+tableBytes)
			const kinds = pageIsPresent | pageIsSwapped
			n, err := scanOnce(a.pagemap, &scanArg{start: at, end: end, maxPages: 1, categoryAnyOfMask: kinds, returnMask: kinds}, found[:])
			if err != nil {
				return nil, err
			}
			if n == 0 {
				freed = push(freed, at, end)
			}
			at = end
		}
	}
	return freed, nil
}

// fewRanges are as many as are asked for one by one: a call takes about as long
// as looking at a few hundred pages.
const fewRanges = 64

// holding are the categories of pages that are of interest at all. Those of
// private memory hold something. A page of a shared mapping may have been
// written and unmapped again, while the object holds what was written: there
// the absent pages are protected too, although that takes page tables.
func holding(m *image.Mapping) uint64 {
	if m.Shared {
		return 0
	}
	return pageIsPresent | pageIsSwapped
}

// returned are the categories that sort wants to know. Whether a page is a file's
// the kernel learns from the page itself (pagemap_page_category,
// fs/proc/task_mmu.c): several times the work that all else takes.
func (a *Async) returned(m *image.Mapping) uint64 {
	var categories uint64
	if a.guards {
		categories |= pageIsGuard
	}
	if copiesFile(m) {
		categories |= pageIsFile
	}
	return categories
}

// scan walks over r and sorts what it finds into c.
func (a *Async) scan(r Range, arg scanArg, m *image.Mapping, c *Changes) error {
	arg.returnMask = a.returned(m)
	return a.walk(r, arg, func(region *pageRegion) { c.sort(m, region) })
}

// sort puts a stretch of equal pages where it belongs.
func (c *Changes) sort(m *image.Mapping, r *pageRegion) {
	switch {
	case r.categories&pageIsGuard != 0:
		c.Guards = push(c.Guards, r.start, r.end)
	case copiesFile(m) && r.categories&pageIsFile != 0:
		// The file's own page: the destination has it too.
		c.Gone = push(c.Gone, r.start, r.end)
	default:
		c.Content = push(c.Content, r.start, r.end)
	}
}

// vectors are what the kernel reports stretches in, so many at once: there may be thousands of mappings to look at in a
// freeze, when there is no time for garbage collection.
var vectors = sync.Pool{New: func() any { return new([1024]pageRegion) }}

// walk runs a scan over all of r.
func (a *Async) walk(r Range, arg scanArg, found func(*pageRegion)) error {
	vec := vectors.Get().(*[1024]pageRegion)
	defer vectors.Put(vec)
	for at := r.Start; at < r.End; {
		arg.start, arg.end = at, r.End
		n, err := scanOnce(a.pagemap, &arg, vec[:])
		if err != nil {
			return err
		}
		for i := range n {
			found(&vec[i])
		}
		if arg.walkEnd <= at {
			return fmt.Errorf("PAGEMAP_SCAN made no progress at %#x", at)
		}
		at = arg.walkEnd
	}
	return nil
}

// piece is a part of one mapping.
type piece struct {
	mapping int
	Range
}

// cut divides mappings into pieces for n processors to work on.
func cut(mappings []image.Mapping, n int) []piece {
	const unit = 256 << 20 // so that the pieces of one large mapping spread
	const maxPieces = 256  // per mapping: programs reserve terabytes that they never use
	pieces := make([]piece, 0, len(mappings))
	for i := range mappings {
		most := unit * (1 + mappings[i].Bytes()/(unit*maxPieces))
		for at := mappings[i].Start; at < mappings[i].End; {
			end := min(mappings[i].End, at+most)
			if n == 1 {
				end = mappings[i].End
			}
			pieces = append(pieces, piece{i, Range{Start: at, End: end}})
			at = end
		}
	}
	return pieces
}
