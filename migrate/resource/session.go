package resource

import (
	"context"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/parasite"
)

// session: parents, process groups and sessions. Sessions are entered by birth alone: the shells are made in them.
var session = processKind{
	name: "session",
	dump: func(d *ProcessDump) error {
		stat, err := d.Proc.Stat()
		if err != nil {
			return err
		}
		p := d.Process
		p.PPID, p.PGID, p.SID, p.TTY, p.ExitSignal = stat.PPID, stat.PGID, stat.SID, stat.TTY, stat.ExitSignal
		p.JobStopped = d.leader().JobStopped()
		return nil
	},
}

// A behind is what the first process of a tree leaves behind if it does not lead them: its session and its process
// group. At the destination it leads both, and who is in them is there with it.
type behind struct{ leader, session, group int }

func (b behind) sessionOf(sid int) int {
	if sid == b.session {
		return b.leader
	}
	return sid
}

func (b behind) groupOf(pgid int) int {
	if pgid == b.group {
		return b.leader
	}
	return pgid
}

// settleSessions gives all processes of the image the numbers of the sessions and process groups that they will be in.
func (d *TreeDump) settleSessions() {
	all := d.image.Processes
	first := &all[0]
	b := behind{first.PID, first.SID, first.PGID}
	if b.session != b.leader {
		d.Warn(migrate.CodeDegraded, "start it with setsid to keep the numbers", "session %d and process group %d stay behind: process %d will lead a session of its own", b.session, b.group, b.leader)
	}
	left := func(group int) bool { // by its leader, who is still there
		leader := memberOf(d.image, group)
		return leader != nil && leader.PGID != group && group != b.group
	}
	for i := range all {
		p := &all[i]
		if parent := memberOf(d.image, p.PPID); parent != nil && p.SID != p.PID && p.SID != parent.SID {
			d.Block(migrate.CodeProcessState, "restart it", "process %d is in session %d, and its parent, process %d, in another", p.PID, p.SID, parent.PID)
		}
		if left(p.PGID) {
			d.Block(migrate.CodeProcessState, "restart it", "process %d is in process group %d, which its leader has left", p.PID, p.PGID)
		}
		for j := range p.Ended {
			e := &p.Ended[j]
			// Nobody can be born any more in a session that the parent has left.
			if e.SID != e.PID && (e.SID != p.SID || left(e.PGID)) {
				e.SID, e.PGID = p.SID, e.PID
			}
			if at := slices.IndexFunc(all, func(o image.Process) bool { return o.SID == e.PID }); at >= 0 {
				d.Block(migrate.CodeProcessState, "have its parent ask for its status", "process %d has ended, and process %d is in the session that it has led", e.PID, all[at].PID)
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
	for i := range d.image.Terminals {
		t := &d.image.Terminals[i]
		t.Foreground = b.groupOf(t.Foreground)
	}
	for i := range d.image.Files {
		if o := d.image.Files[i].Owner; o != nil && o.Type == ownerGroup {
			o.ID = b.groupOf(o.ID)
		}
	}
}

func memberOf(m *image.Image, pid int) *image.Process {
	if i := slices.IndexFunc(m.Processes, func(p image.Process) bool { return p.PID == pid }); i >= 0 {
		return &m.Processes[i]
	}
	return nil
}

// joinGroups puts the shells, which are in the groups of their sessions' leaders, into those that they belong to. Who
// has led one and is gone is there again for that moment.
func (r *TreeRestore) joinGroups(ctx context.Context) error {
	all := slices.Concat(r.all, r.ended)
	founded := make(map[int]bool)
	for _, p := range all {
		founded[p.Process.PID] = true
	}
	var brief []*parasite.Process
	for _, p := range all {
		founder, group := p.Shell, p.Process.PGID
		if group == p.Process.SID {
			continue
		}
		if !founded[group] {
			var err error
			if founder, err = cloneBrief(ctx, p.Shell, group); err != nil {
				return err
			}
			brief, founded[group] = append(brief, founder), true
		}
		if group == founder.PID() {
			if err := joinGroup(ctx, founder, group); err != nil {
				return err
			}
		}
	}
	for _, p := range all {
		if group := p.Process.PGID; group != p.Process.SID && group != p.Process.PID {
			if err := joinGroup(ctx, p.Shell, group); err != nil {
				return err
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
	if _, err := shell.Thread(shell.PID()).Syscall(ctx, unix.SYS_SETPGID, 0, uintptr(shell.Inner(group))); err != nil {
		return fmt.Errorf("putting process %d into process group %d: %w", shell.PID(), group, err)
	}
	return nil
}

// cloneBrief makes a process that is to end soon. To copy the memory that its parent has would take long.
func cloneBrief(ctx context.Context, parent *parasite.Process, pid int) (*parasite.Process, error) {
	return parent.CloneProcess(ctx, parasite.CloneArgs{Flags: unix.CLONE_VM, TID: pid, ExitSignal: unix.SIGCHLD})
}
