package task

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/parasite"
)

// Sessions are entered by birth alone: the shells are made in them. Process groups are joined when all are there.

// settleSessions gives all processes of the image the numbers of the sessions and process groups that they will be in.
func settleSessions(d *kind.TreeDump) {
	all := d.Image.Processes
	b := leftBehind(all, d.With)
	for i := range all {
		if p := &all[i]; b.sessions[p.SID] == p.PID && p.SID != p.PID {
			d.Warn(migrate.CodeDegraded, "start the program with setsid to keep its session and process group IDs", "session %d and process group %d are not migrated: process %d will lead a new session", p.SID, p.PGID, p.PID)
		}
	}
	left := func(group int) bool { // by its leader, who is still there
		leader := kind.MemberOf(d.Image, group)
		return leader != nil && leader.PGID != group && b.groups[group] == 0
	}
	early := sync.OnceValue(func() map[int]int { return image.EarlyBirths(d.Image.Layout(0).Processes) })
	for i := range all {
		p := &all[i]
		if parent := kind.MemberOf(d.Image, p.PPID); parent != nil && p.SID != p.PID && p.SID != parent.SID && !allBelow(d.Image, p.SID, parent) && early()[p.PID] == 0 {
			d.Block(migrate.CodeProcessState, "restart the program on the destination instead", "process %d is in session %d, but its parent, process %d, is in a different session", p.PID, p.SID, parent.PID)
		}
		// Somebody has to be in a group while its leader leaves it.
		if left(p.PGID) && !slices.ContainsFunc(all, func(o image.Process) bool { return o.PGID == p.PGID && !hasLeft(all, &o) }) {
			d.Block(migrate.CodeProcessState, "restart the program on the destination instead", "process %d left the process group it led for group %d, whose leader also left its own group", p.PID, p.PGID)
		}
		for j := range p.Ended {
			e := &p.Ended[j]
			// Nobody can be born any more in a session that the parent has left.
			if e.SID != e.PID && (e.SID != p.SID || left(e.PGID)) {
				d.Warn(migrate.CodeDegraded, "try again after its parent has reaped it", "zombie process %d will be in its parent's session and in its own process group", e.PID)
				e.SID, e.PGID = p.SID, e.PID
			}
			if at := slices.IndexFunc(all, func(o image.Process) bool { return o.SID == e.PID }); at >= 0 {
				d.Block(migrate.CodeProcessState, "try again after its parent has reaped it", "zombie process %d is the session leader of process %d", e.PID, all[at].PID)
			}
		}
	}
	for i := range all {
		p := &all[i]
		p.SID, p.PGID = b.sessionOf(p.SID), b.groupOf(p.PGID)
		for j := range p.Ended {
			e := &p.Ended[j]
			e.SID, e.PGID = b.sessionOf(e.SID), b.groupOf(e.PGID)
		}
	}
	for i := range d.Image.Terminals {
		t := &d.Image.Terminals[i]
		t.Foreground = b.groupOf(t.Foreground)
	}
	for i := range d.Image.Files {
		if o := d.Image.Files[i].Owner; o != nil && o.Type == file.OwnerGroup {
			o.ID = b.groupOf(o.ID)
		}
	}
}

// allBelow reports whether all processes of a session are descendants of one, which can adopt what they start.
func allBelow(m *image.Image, session int, ancestor *image.Process) bool {
	return !slices.ContainsFunc(m.Processes, func(member image.Process) bool {
		p := &member
		for p != nil && p != ancestor {
			p = kind.MemberOf(m, p.PPID)
		}
		return member.SID == session && p == nil
	})
}

// hasLeft reports a process that has led a group in which others are still.
func hasLeft(all []image.Process, p *image.Process) bool {
	return p.PGID != p.PID && slices.ContainsFunc(all, func(o image.Process) bool { return o.PGID == p.PID })
}

// joinGroups puts the shells, which are in the groups of their sessions' leaders, into those that they belong to. Who
// has led one and is gone is there again for that moment.
func joinGroups(ctx context.Context, r *kind.TreeRestore) error {
	all := slices.Concat(r.Processes, r.Zombies)
	shells := make(map[int]*parasite.Process)
	for _, p := range all {
		shells[p.Process.PID] = p.Shell
	}
	founded := make(map[int]bool)
	var brief []*parasite.Process
	for _, p := range all {
		group := p.Process.PGID
		if group == p.Process.SID || founded[group] {
			continue
		}
		founder := shells[group]
		if founder == nil {
			var err error
			if founder, err = cloneBrief(ctx, p.Shell, group); err != nil {
				return err
			}
			brief = append(brief, founder)
		}
		if err := joinGroup(ctx, founder, group); err != nil {
			return err
		}
		founded[group] = true
	}
	for _, founders := range []bool{false, true} { // who leaves the group that he has founded does so last
		for _, p := range all {
			if group := p.Process.PGID; founded[p.Process.PID] == founders && group != p.Process.PID && (founders || group != p.Process.SID) {
				if err := joinGroup(ctx, p.Shell, group); err != nil {
					return err
				}
			}
		}
	}
	for _, founder := range brief {
		if err := founder.Kill(); err != nil {
			return err
		}
	}
	return nil
}

func joinGroup(ctx context.Context, shell *parasite.Process, group int) error {
	if _, err := shell.First().Syscall(ctx, unix.SYS_SETPGID, 0, uintptr(shell.Inner(group))); err != nil {
		return fmt.Errorf("moving process %d to process group %d: %w", shell.PID(), group, err)
	}
	return nil
}

// cloneBrief makes a process that is to end soon. To copy the memory that its parent has would take long.
func cloneBrief(ctx context.Context, parent *parasite.Process, pid int) (*parasite.Process, error) {
	return parent.CloneProcess(ctx, parasite.CloneArgs{Flags: unix.CLONE_VM | ClearHandlers, TID: pid, ExitSignal: unix.SIGCHLD})
}

// Sessions covers sessions and process groups.
var Sessions = kind.Tree{
	Dump: func(d *kind.TreeDump) error {
		checkInherited(d)
		settleSessions(d)
		return nil
	},
	Restore: func(r *kind.TreeRestore) error { return joinGroups(r.Context(), r) },
}
