package resource

import (
	"context"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/rights"
	"github.com/pagurus-project/pagurus/parasite"
)

// A processKind is one kind of state that belongs to a process or its threads.
// Each of its parts may be nil.
type processKind struct {
	name string
	// partOf is what it belongs to, if a process can have that in common with its parent. Then it is restored for the parent alone.
	partOf image.Shares
	// dump reads the state of a stopped process into its image, or reports why
	// it cannot be moved.
	dump func(*ProcessDump) error
	// check says, at the destination's preflight, what would not work there.
	check func(*Check, *image.Process)
	// restore rebuilds it in a stopped shell.
	restore func(*ProcessRestore) error
	// Both run for several processes at a time, and only read what is the tree's, unless these say otherwise.
	dumpsInTurn, restoresInTurn bool
}

// processKinds are all of them, in the order of restoring: what needs
// privileges comes before the credentials, and what a later step would undo
// comes after it.
var processKinds = []processKind{
	namespaces,
	controlGroups,
	memoryMarks,
	asyncIO,
	descriptors,
	connectedFiles,
	directories,
	controllingTerminal,
	recordLocks,
	endedChildren,
	signalActions,
	processor,
	memoryPolicies,
	threadRegistrations,
	scheduling,
	cores,
	protectionKeys,
	protection,
	personality, // of which one changes how memory is protected from then on
	systemV,
	notifications,
	headroom,
	pendingSignals,
	timers,
	membarrier,
	login,
	root,
	exitedLeader,
	seccomp,
	ioFlusher,
	keyrings,
	credentials,
	landlock,
	switches,
	label, // which may forbid what the others do
	limits,
}

// A ProcessDump is the taking of one process's image. It has three steps, so
// that all remote calls of a thread are made in one batch: every kind's dump
// reads /proc and adds its calls; the batches run; what dump has left to do
// with the results (then) is done.
type ProcessDump struct {
	*TreeDump
	Ctx     context.Context
	Proc    procfs.Process
	Target  *parasite.Process // all threads stopped
	Process *image.Process

	batches  map[int]*parasite.Batch
	after    []func() error
	statuses map[int]procfs.Status // that were read, by thread
}

// first is the thread that is asked on behalf of the process.
func (d *ProcessDump) first() int { return d.Process.Threads[0].TID }

// batch is the batch of one thread.
func (d *ProcessDump) batch(tid int) *parasite.Batch {
	b := d.batches[tid]
	if b == nil {
		b = d.Target.Thread(tid).Batch(d.Ctx)
		d.batches[tid] = b
	}
	return b
}

// status is what the kernel shows of a thread, which stands still: several kinds
// look at it.
func (d *ProcessDump) status(tid int) (procfs.Status, error) {
	if s, ok := d.statuses[tid]; ok {
		return s, nil
	}
	s, err := d.Proc.ThreadStatus(tid)
	if err == nil {
		d.statuses[tid] = s
	}
	return s, err
}

// then leaves f to be done when the batches of the process have run. Of a kind that is dumped in turn it makes no more calls.
func (d *ProcessDump) then(f func() error) { d.after = append(d.after, f) }

// readProcesses reads all kinds of all of them, and releases our memory there.
func (d *TreeDump) readProcesses(ctx context.Context, stopped []*parasite.Process) error {
	all := make([]ProcessDump, len(stopped))
	err := parasite.InTurn(stopped, func(i int) error {
		defer d.about(processSubject(i))()
		all[i] = ProcessDump{
			TreeDump: d, Ctx: ctx, Proc: procfs.Process{PID: stopped[i].PID()}, Target: stopped[i], Process: &d.image.Processes[i],
			batches: make(map[int]*parasite.Batch), statuses: make(map[int]procfs.Status),
		}
		return all[i].ask(true)
	})
	if err != nil {
		return err
	}
	found := make([]Findings, len(all))
	err = parasite.Each(stopped, func(i int) error {
		tree, apart := *d, all[i]
		found[i].subject, tree.Findings, apart.TreeDump, apart.after = processSubject(i), &found[i], &tree, nil
		return apart.run()
	})
	for _, f := range found {
		d.Blockers, d.Warnings = append(d.Blockers, f.Blockers...), append(d.Warnings, f.Warnings...)
	}
	for i := 0; i < len(all) && err == nil; i++ {
		end := d.about(processSubject(i))
		err = all[i].runAfter()
		end()
	}
	return err
}

// ask has the kinds begin that are dumped in turn, or the others.
func (d *ProcessDump) ask(inTurn bool) error {
	for _, k := range processKinds {
		if k.dump == nil || k.dumpsInTurn != inTurn || (d.Process.Shares & k.partOf).Memory() {
			continue
		}
		done := len(d.after)
		if err := k.dump(d); err != nil {
			return fmt.Errorf("reading %s of process %d: %w", k.name, d.Proc.PID, err)
		}
		for i, f := range d.after[done:] {
			d.after[done+i] = func() error {
				if err := f(); err != nil {
					return fmt.Errorf("reading %s of process %d: %w", k.name, d.Proc.PID, err)
				}
				return nil
			}
		}
	}
	return nil
}

// run reads the kinds that are not dumped in turn, and makes the calls of all.
func (d *ProcessDump) run() error {
	if err := d.ask(false); err != nil {
		return err
	}
	for i := range slices.Backward(d.Process.Threads) { // the first one asks for timers: it is last, as they go on
		tid := d.Process.Threads[i].TID
		if err := d.batch(tid).Run(d.Ctx); err != nil {
			return fmt.Errorf("reading the state of thread %d: %w", tid, err)
		}
	}
	if err := d.runAfter(); err != nil {
		return err
	}
	return d.Target.ReleaseScratch(d.Ctx)
}

// runAfter does what then has left.
func (d *ProcessDump) runAfter() error {
	for _, f := range d.after {
		if err := f(); err != nil {
			return err
		}
	}
	return nil
}

// A Check is the destination's look at an inventory.
type Check struct {
	*Findings
	Ctx           context.Context
	Host          image.Host // this one
	Source        image.Host
	AllowDegraded bool
	Image         *image.Image
	Digests       *Digests
	// IgnoreCPUFeatures is as in migrate.Options.
	IgnoreCPUFeatures []string
	// Carry says what may go along, and Lacking lists what does, as this host lacks it.
	Carry   migrate.CarryFiles
	Lacking []*image.File
	Storage Storage
	lacking map[string]int // places among them, by path
	logs    []string       // of others, which this host lacks, too
	Rights  *rights.Limit  // of the migration
	// Seen remembers what was looked at; nil: nobody opens it later.
	Seen *Seen
	// Frozen says that the process stands still: what is different here has not
	// become so at the source, too, since it was looked at.
	Frozen bool
}

// CheckImage reports everything that would not work at this host.
func (c *Check) CheckImage() {
	checkHost(c)
	c.checkTrees()
	checkMemory(c)
	checkCongestionControl(c)
	for i := range c.Image.Processes {
		end := c.about(processSubject(i))
		for _, k := range processKinds {
			if k.check != nil {
				k.check(c, &c.Image.Processes[i])
			}
		}
		end()
	}
	c.readAhead()
	for _, known := range []bool{true, false} { // others look at what these are
		for i := range c.Image.Files {
			if f := &c.Image.Files[i]; known == (f.Identity != nil) {
				end := c.about(fileSubject(i))
				c.CheckFile(f)
				end()
			}
		}
	}
	c.checkLeftBehind()
	c.Shorten()
	c.checkCarried()
	c.CheckHomes()
	c.checkIPC()
}

// CheckFile reports what would not work about one open file, or one that is mapped.
func (c *Check) CheckFile(f *image.File) {
	if k := fileKinds[f.Kind]; k.check != nil {
		k.check(c, f)
	}
}

// CheckNamed does that for one with an Identity, as far as it is about what is at its path. It need not be of the image.
func (c *Check) CheckNamed(f *image.File) {
	if f.Kind == image.FilePipe {
		c.checkFIFO(f)
	} else {
		regularFile.check(c, f)
	}
}

// A ProcessRestore is the rebuilding of one process.
type ProcessRestore struct {
	*TreeRestore
	Ctx     context.Context
	Shell   *parasite.Process // with all its threads, stopped
	Process *image.Process

	waiting map[int]bool // threads whose call the kernel can restart by itself
}

func (r *ProcessRestore) batch() *parasite.Batch { return r.Shell.First().Batch(r.Ctx) }

// proc is the shell seen through /proc.
func (r *ProcessRestore) proc() procfs.Process { return procfs.Process{PID: r.Process.PID} }

// write writes one of the shell's files in /proc.
func (r *ProcessRestore) write(name, content string) error {
	return os.WriteFile(r.proc().Path(name), []byte(content), 0)
}

// writeOwn has a thread write one of its files in /proc that nobody else may.
func (r *ProcessRestore) writeOwn(tid int, name, content string) error {
	b := r.Shell.Thread(tid).Batch(r.Ctx)
	open := b.Call(unix.SYS_OPEN, b.String("/proc/thread-self/"+name), unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err := b.Run(r.Ctx); err != nil {
		return err
	}
	fd, err := b.Result(open)
	if err != nil {
		return err
	}
	b = r.Shell.Thread(tid).Batch(r.Ctx)
	write := b.Call(unix.SYS_WRITE, fd, b.String(content), uintptr(len(content)))
	b.Call(unix.SYS_CLOSE, fd)
	if err := b.Run(r.Ctx); err != nil {
		return err
	}
	_, err = b.Result(write)
	return err
}

// run rebuilds some kinds.
func (r *ProcessRestore) run(kinds []processKind) error {
	for _, k := range kinds {
		if k.restore == nil || r.Process.Shares&k.partOf != 0 {
			continue
		}
		if err := k.restore(r); err != nil {
			return fmt.Errorf("restoring %s of process %d: %w", k.name, r.Process.PID, err)
		}
	}
	return nil
}
