package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ipc"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/migrate/internal/state/stdio"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/migrate/internal/state/uring"
	"github.com/pagurus-project/pagurus/parasite"
)

// Layout reads how the address spaces of running processes look. Those are left out that have none, as they end,
// or execute a program. Blockers count of the first process alone: others may have ended by the freeze, which looks again.
//
// Many a young process is gone soon. What such ones have is read, as that makes the freeze shorter, but the destination
// need not make it.
func Layout(ctx context.Context, d *kind.TreeDump, round int, pids, young []int) (*image.Layout, error) {
	l := &image.Layout{Round: round}
	d.Frozen = false
	file.BeginScan(d, slices.Concat(pids, young))
	if err := file.AskAhead(ctx, d); err != nil {
		return nil, err
	}
	if err := ipc.FindDetached(d); err != nil {
		return nil, err
	}
	objects := 0
	for i, pid := range slices.Concat(pids, young) {
		blockers := len(d.Blockers)
		state, err := state(ctx, d, procfs.Process{PID: pid})
		if i > 0 {
			d.Blockers = d.Blockers[:blockers]
		}
		if err != nil && !kind.IsGone(err) {
			return nil, err
		}
		if i >= len(pids) {
			continue
		}
		objects = len(file.ObjectsOf(d).Objects)
		if err == nil && (state.Shares.Memory() || slices.ContainsFunc(state.Mappings, func(m image.Mapping) bool { return m.Backing == image.BackingKernel })) {
			l.Processes = append(l.Processes, state)
		}
	}
	if err := errors.Join(file.DropObjects(d), ipc.NoticeSystemV(d, slices.Concat(pids, young)), file.AddDigests(ctx, d, mm.MappingsOf(d).Mapped)); err != nil {
		return nil, err
	}
	var err error
	if l.Surroundings, err = file.Surroundings(d); err != nil {
		return nil, err
	}
	file.ObjectsOf(d).ObjectsSent = max(file.ObjectsOf(d).ObjectsSent, objects)
	l.Files, l.Objects = mm.LayoutFiles(d, l), slices.Clone(file.ObjectsOf(d).Objects[:objects])
	task.LayoutSessions(l, d.With)
	return l, nil
}

// state reads what a round has to know of a process.
func state(ctx context.Context, d *kind.TreeDump, p procfs.Process) (image.ProcessState, error) {
	s := image.ProcessState{PID: p.PID}
	stat, err := p.Stat()
	if err != nil {
		return s, err
	}
	s.PPID, s.SID, s.TTY, s.ExitSignal = stat.PPID, stat.SID, stat.TTY, stat.ExitSignal
	if stdio.TerminalStays(d, s.TTY) {
		s.TTY = 0
	}
	if s.Shares = task.SharesWithParent(d, p.PID, s.PPID); !s.Shares.Memory() {
		s.Space = mm.Space(d, p.PID)
		if s.Mappings, err = mm.Mappings(d, p); err != nil {
			return s, err
		}
	}
	if s.Threads, err = p.ProgramThreads(); err != nil {
		return s, err
	}
	if s.Threads = leaderFirst(p.PID, ns.NoteOwn(d, s.Threads...)); len(s.Threads) == 0 || s.Threads[0] != p.PID {
		return s, procfs.ErrGone
	}
	if err := file.FindObjects(d, p); err != nil {
		return s, err
	}
	return s, file.SumUp(ctx, d, p)
}

func leaderFirst(pid int, tids []int) []int {
	if i := slices.Index(tids, pid); i > 0 {
		tids = slices.Insert(slices.Delete(tids, i, i+1), 0, pid)
	}
	return tids
}

// Dump takes the image of processes that cannot run. It injects calls into those
// whose settings are not proven, and has released its memory there when it returns.
func Dump(ctx context.Context, d *kind.TreeDump, held []kind.Held) (*image.Image, error) {
	if err := beginImage(ctx, d, held); err != nil {
		return nil, err
	}
	var stopped []*parasite.Process
	for i := range held {
		if h := &held[i]; h.Target != nil {
			stopped = append(stopped, h.Target)
		} else if mm.HasRings(d, h.PID) {
			return nil, fmt.Errorf("%w: process %d has just mapped a ring", kind.ErrTryAgain, h.PID)
		}
	}
	if _, err := uring.Settle(ctx, d, stopped); err != nil {
		return nil, err
	}
	if err := d.ReadClocks(held[0].PID); err != nil {
		return nil, err
	}
	if err := d.ReadProcesses(ctx, processKinds, held); err != nil {
		for _, target := range stopped {
			err = errors.Join(err, target.ReleaseScratch(ctx))
		}
		return nil, err
	}
	if err := dumpTree(d); err != nil {
		return nil, err
	}
	return d.Image, nil
}

// beginImage starts an image with the processes, their threads and their mappings.
func beginImage(ctx context.Context, d *kind.TreeDump, held []kind.Held) error {
	d.BeginImage()
	d.Members = held
	pids := make([]int, len(held))
	for i := range held {
		pids[i] = held[i].PID
	}
	file.BeginScan(d, pids)
	d.Image.Processes = make([]image.Process, len(held))
	var unproven []int
	for i := range held {
		if p := &d.Image.Processes[i]; held[i].Baseline != nil {
			held[i].Baseline.CopyTo(p)
			ns.NoteOwn(d, held[i].Baseline.Born...)
		} else {
			p.PID, unproven = pids[i], append(unproven, i)
			noteThreads(d, p, held[i].Target)
		}
	}
	if err := kind.InParallel(len(unproven), func(i int) error { return notePlace(d, &d.Image.Processes[unproven[i]]) }); err != nil {
		return err
	}
	return mm.DumpAddressSpaces(ctx, d, held)
}

// notePlace reads where a process is in its tree and session.
func notePlace(d *kind.TreeDump, p *image.Process) error {
	stat, err := procfs.Process{PID: p.PID}.Stat()
	p.PPID, p.PGID, p.SID, p.TTY, p.ExitSignal = stat.PPID, stat.PGID, stat.SID, stat.TTY, stat.ExitSignal
	p.Shares, p.Memory.Exe = task.SharesWithParent(d, p.PID, p.PPID), image.None
	return err
}

func noteThreads(d *kind.TreeDump, p *image.Process, target *parasite.Process) {
	p.JobStopped, p.StopSignal = target.First().JobStopped(), int(target.First().StopSignal())
	ns.NoteOwn(d, append(target.ThreadIDs(), p.PID)...) // which is not among them if it has exited
	tids := leaderFirst(p.PID, target.ThreadIDs())
	p.Threads = make([]image.Thread, len(tids))
	for i, tid := range tids {
		p.Threads[i].TID = tid
	}
}

func dumpTree(d *kind.TreeDump) error {
	for _, k := range treeKinds {
		if k.Dump == nil {
			continue
		}
		if err := k.Dump(d); err != nil {
			return err
		}
	}
	return nil
}

// NoteHolders records what processes outside the tree share with it. See [kind.TreeDump.ScanHolders].
func NoteHolders(d *kind.TreeDump, tree []int, joined func(pid int) bool) error {
	if err := d.ScanHolders(tree, joined, func(member, other int) { task.CheckShared(d, member, other) }); err != nil {
		return err
	}
	stdio.NoteTerminals(d, tree)
	return nil
}
