package task

import (
	"cmp"
	"slices"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// behind maps the sessions and process groups that the roots of a tree leave behind to the
// roots that lead them on the destination.
type behind struct{ sessions, groups map[int]int }

// leftBehind finds them for the first process and the further roots in with. Only the first
// process leaves a session or group whose leader is migrated too.
func leftBehind(all []image.Process, with []int) behind {
	first := &all[0]
	b := behind{map[int]int{first.SID: first.PID}, map[int]int{first.PGID: first.PID}}
	find := func(pid int) int { return slices.IndexFunc(all, func(p image.Process) bool { return p.PID == pid }) }
	for _, pid := range with {
		at := find(pid)
		if at <= 0 || find(all[at].PPID) >= 0 {
			continue
		}
		switch root := &all[at]; {
		case b.sessions[root.SID] == 0 && find(root.SID) < 0:
			b.sessions[root.SID], b.groups[root.PGID] = pid, pid
		case b.groups[root.PGID] == 0 && find(root.PGID) < 0:
			b.groups[root.PGID] = pid
		}
	}
	return b
}

func (b behind) sessionOf(sid int) int { return cmp.Or(b.sessions[sid], sid) }

func (b behind) groupOf(pgid int) int { return cmp.Or(b.groups[pgid], pgid) }

// LayoutSessions gives the processes of a layout the sessions they will have on the destination.
func LayoutSessions(l *image.Layout, with []int) {
	if len(l.Processes) == 0 {
		return
	}
	all := make([]image.Process, len(l.Processes))
	for i := range all {
		p := &l.Processes[i]
		all[i].PID, all[i].PPID, all[i].SID = p.PID, p.PPID, p.SID
	}
	b := leftBehind(all, with)
	for i := range l.Processes {
		l.Processes[i].SID = b.sessionOf(l.Processes[i].SID)
	}
}
