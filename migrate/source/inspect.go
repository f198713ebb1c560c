package source

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/process/supervisor"
	"github.com/pagurus-project/pagurus/migrate/internal/state/anon"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/migrate/internal/state/stdio"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/parasite"
)

// An Inspection is the source's half of a preflight.
type Inspection struct {
	Tree     []migrate.Process
	Blockers []migrate.Finding
	Warnings []migrate.Finding
	Objects  []migrate.Object // without their classes
	// Inventory is what the destination must offer; nil if it is not known.
	Inventory *image.Image
}

// Inspect stops the process for a moment, reads what it consists of and lets it
// go on. What stands in the way of a migration is in the result, not an error.
// Of the configuration, Epoch is not used. Save is called as for a
// migration; the plan is worth nothing any more when Inspect has returned
// without an error.
func (h *Host) Inspect(ctx context.Context, c Config) (*Inspection, error) {
	in := &Inspection{Blockers: h.refuseRoots(&c)}
	describe := func(pid int) {
		if p, err := Describe(pid); err == nil {
			in.Tree = append(in.Tree, p)
		}
	}
	if len(in.Blockers) == 0 || in.Blockers[0].Code != migrate.CodeNotAllowed {
		describe(c.PID)
	}
	if len(in.Blockers) > 0 {
		return in, nil
	}
	m, err := h.Start(ctx, c)
	if err == nil {
		m.dump.Inspect = true
		if in.Inventory, err = m.inspect(ctx); err == nil {
			in.Objects = lifecycle.List(m.dump)
		}
		for _, p := range m.processes[1:] {
			describe(p.PID)
		}
		in.Blockers, in.Warnings = distinct(m.dump.Blockers), distinct(m.dump.Warnings)
		if _, undone := m.Resume(ctx); undone != nil {
			return nil, errors.Join(err, undone)
		}
	}
	blocked, _ := errors.AsType[*BlockedError](blockedByLease(err))
	switch {
	case blocked != nil:
		in.Blockers = distinct(append(in.Blockers, blocked.Blockers...))
	case errors.Is(err, procfs.ErrGone), errors.Is(err, parasite.ErrGone), errors.Is(err, ErrProcess), errors.Is(err, unix.ESRCH):
		in.Blockers = append(in.Blockers, migrate.Findingf(migrate.CodeProcessVanished, "try again", "process %d: %v", c.PID, err))
	case errors.Is(err, kind.ErrTryAgain):
		in.Blockers = append(in.Blockers, migrate.Findingf(migrate.CodeProcessState, "try again", "process %d: %v", c.PID, err))
	case err != nil && len(in.Blockers) == 0:
		return nil, fmt.Errorf("inspecting process %d: %w", c.PID, err)
	}
	return in, nil
}

// inspect takes an image of what the process is now, but for its memory.
func (m *Migration) inspect(ctx context.Context) (*image.Image, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.tree.enclose(ctx); err != nil {
		return nil, err
	}
	if err := m.workload.checkOutsiders(ctx, outsiderTimeout); err != nil {
		return nil, err
	}
	if !m.config.Checkpoint || !m.config.Options.Rehearse { // it leaves
		for _, pid := range m.workload.plainRoots() {
			if err := m.checkSupervisor(pid); err != nil {
				return nil, err
			}
		}
	}
	m.checkClocks()
	if err := m.checkAccessMonitors(); err != nil {
		return nil, err
	}
	if err := m.checkUnsupported(); err != nil {
		return nil, err
	}
	// What is learned from the running process makes the stop shorter.
	if _, err := m.look(ctx, 0); err != nil {
		return nil, err
	}
	if err := lifecycle.NoteHolders(m.dump, m.pids(), m.tree.group.Was); err != nil {
		return nil, err
	}
	if err := task.NoteIDs(ctx, m.dump, m.pids()); err != nil {
		return nil, err
	}
	anon.NoteWatches(m.dump, m.pids())
	inventory, err := m.takeInventory(ctx)
	if err != nil {
		return nil, err
	}
	m.checkTables(inventory)
	m.dump.CheckUsers(inventory, m.config.Options)
	lifecycle.WarnResidue(m.dump, inventory)
	file.NotePosixMemory(m.dump, inventory)
	if len(inventory.Processes) > 1 && !m.config.Checkpoint { // what they have in common since fork(2) counts once
		for i := range inventory.Processes {
			p := &inventory.Processes[i]
			if rollup, err := (procfs.Process{PID: p.PID}).Rollup(); err == nil && !p.Shares.Memory() { // who has ended keeps what he had
				p.Memory.Resident = rollup.Share
			}
		}
	}
	inventory.Addresses = netsock.AddressesAlong(m.dump, inventory, m.config.Addresses, m.config.Options)
	netsock.WarnConnections(m.dump, inventory)
	netsock.TakeDropped(m.dump, inventory)
	if err := netsock.CheckAddressesAlong(m.dump, inventory.Addresses, m.pids()); err != nil {
		return nil, err
	}
	m.dump.Rekeys = true
	inTree := func(pid int) bool { return slices.Contains(m.pids(), pid) || m.tree.group.Was(pid) }
	if err := errors.Join(netsock.CheckTunSockets(m.dump, inventory, m.pids()), file.CheckMappedLocks(m.dump, inventory), file.AttachLocalData(m.dump, inventory, m.host.stale, m.storage.remembered.dirs, m.foreignDatabases(inventory)...), file.AddListed(m.dump, inventory, m.host.stale, inTree)); err != nil {
		return nil, err
	}
	if m.group() == nil { // or the waiter may be frozen along with the holder
		if err := file.CheckLockWaits(m.dump, inventory, inTree); err != nil {
			return nil, err
		}
	}
	m.dump.Warnings = append(m.dump.Warnings, m.storage.remembered.warnings...)
	err = errors.Join(file.AddDigests(ctx, m.dump, inventory.Files), m.workload.completeInventory(ctx, inventory))
	return inventory.Renumbered(ns.Own(m.dump)), err
}

func distinct(findings []migrate.Finding) []migrate.Finding {
	var all []migrate.Finding
	for _, f := range findings {
		if !slices.Contains(all, f) {
			all = append(all, f)
		}
	}
	return all
}

// refuse reports what keeps a process from being looked at at all.
func (h *Host) refuse(pid int, o migrate.Options) []migrate.Finding {
	one := func(code migrate.Code, hint, format string, args ...any) []migrate.Finding {
		return []migrate.Finding{migrate.Findingf(code, hint, format, args...)}
	}
	if pid <= 0 {
		return one(migrate.CodeNoSuchProcess, "list the processes with migratectl ps", "%d is not a valid PID", pid)
	}
	proc := procfs.Process{PID: pid}
	stat, err := proc.Stat()
	var status procfs.Status
	if err == nil {
		status, err = proc.Status()
	}
	if blocker, is := o.Forbids(pid, status.UIDs[:]); is && err == nil {
		return []migrate.Finding{blocker}
	}
	switch {
	case errors.Is(err, procfs.ErrGone), errors.Is(err, os.ErrNotExist):
		return one(migrate.CodeNoSuchProcess, "list the processes with migratectl ps", "process %d does not exist", pid)
	case err != nil:
		return one(migrate.CodeProcessState, "try again", "process %d: %v", pid, err)
	case pid == 1:
		return one(migrate.CodeInit, "choose another process", "process 1 is the host's init process")
	case stat.Command == ns.InitName:
		return one(migrate.CodeInit, "use the PID of its child process", "process %d is the init process of a PID namespace", pid)
	case stat.KernelThread():
		return one(migrate.CodeKernelThread, "choose another process", "process %d is the kernel thread %s", pid, stat.Command)
	case stat.Command == stdio.StandInName:
		return one(migrate.CodeOwnDaemon, "find the migrated process with migratectl ps, and move it from its current host with --from", "process %d is only a proxy for a process that has migrated to another host", pid)
	case h.config.Own != nil && h.config.Own(pid):
		return one(migrate.CodeOwnDaemon, "choose another process", "process %d is a Pagurus daemon", pid)
	case status.TGID != pid:
		return one(migrate.CodeNoSuchProcess, fmt.Sprintf("use the PID of its process, %d", status.TGID), "%d is a thread of process %d", pid, status.TGID)
	case stat.State == 'Z' || stat.State == 'X':
		return one(migrate.CodeZombie, "choose a running process", "process %d is a zombie: it has exited, and its parent has not reaped it yet", pid)
	case status.PID != pid && !procfs.OpensThreads():
		return one(migrate.CodeProcessState, "upgrade the source to Linux 6.9 or later, or restart the program on the destination", "the main thread of process %d has exited while other threads are still running", pid)
	case status.TracerPID != 0:
		return one(migrate.CodeTraced, "detach the debugger", "process %d is traced by process %d", pid, status.TracerPID)
	}
	return nil
}

// Describe says what a process is, as ps shows it.
func Describe(pid int) (migrate.Process, error) {
	proc := procfs.Process{PID: pid}
	status, err := proc.Status()
	if err != nil {
		return migrate.Process{}, err
	}
	stat, err := proc.Stat()
	if err != nil {
		return migrate.Process{}, err
	}
	p := migrate.Process{
		PID: pid, PPID: status.PPID, Command: status.Name, UID: int(status.UIDs[1]), State: string(status.State),
		Threads: status.Threads, ResidentBytes: status.RSSBytes, Start: stat.StartTime,
	}
	if line, err := proc.Read("cmdline"); err == nil && len(line) > 0 {
		p.Command = strings.TrimSpace(string(bytes.ReplaceAll(line, []byte{0}, []byte{' '})))
	}
	links, err := proc.FDLinks()
	for _, l := range links {
		if l.IsSocket() {
			p.Sockets++
		}
	}
	return p, err
}

// checkSupervisor looks for a supervisor of a process that was named. All others of the tree have their parents in it.
func (m *Migration) checkSupervisor(pid int) error {
	s, err := supervisor.Of(pid)
	if err != nil || s == nil {
		return err
	}
	m.dump.BlockUnless(m.dump.Consent, migrate.CodeSupervised, s.Hint, "process %d would be restarted on the source after the migration by %s", pid, s.Name)
	return nil
}

// checkTables reports processes that have no room for a userfaultfd.
func (m *Migration) checkTables(inventory *image.Image) {
	for i := range inventory.Processes {
		p := &inventory.Processes[i]
		if m.host.tracker == dirty.KindSoftDirty || p.Shares.Memory() || len(p.Limits) <= unix.RLIMIT_NOFILE {
			continue
		}
		// They are in order.
		if most := p.Limits[unix.RLIMIT_NOFILE].Soft; most == 0 || most <= uint64(len(p.Descriptors)) && uint64(p.Descriptors[most-1].FD) == most-1 {
			m.dump.Block(migrate.CodeProcessState, fmt.Sprintf("raise its open file limit (prlimit --pid %d --nofile=%d:)", p.PID, most+1),
				"process %d has reached its limit of %d open files, and dirty tracking briefly needs one more", p.PID, most)
		}
	}
}
