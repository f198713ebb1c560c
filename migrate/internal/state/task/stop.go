package task

import (
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// StopSignals keeps the signal that stopped a process, which wait(2) reports, if sending it again stops the process on the
// destination. It runs after [Sessions], which decides the process groups there.
var StopSignals = kind.Tree{Dump: func(d *kind.TreeDump) error {
	for i := range d.Image.Processes {
		p := &d.Image.Processes[i]
		signal := unix.Signal(p.StopSignal)
		switch {
		case signal == 0, signal == unix.SIGSTOP, i == 0: // the root's parent stays behind
			p.StopSignal = 0
		case !stopsBy(p, signal) || isOrphaned(d.Image, p.PGID):
			d.Warn(migrate.CodeDegraded, "to avoid this, continue the process before the migration",
				"process %d was stopped by %s, which would not stop it on the destination; its parent will see SIGSTOP", p.PID, unix.SignalName(signal))
			p.StopSignal = 0
		}
	}
	return nil
}}

// stopsBy reports whether a signal has its default action in a process and some thread accepts it.
func stopsBy(p *image.Process, signal unix.Signal) bool {
	return !slices.ContainsFunc(p.Actions, func(a image.SignalAction) bool { return a.Signal == int(signal) && a.Handler != defaultAction }) &&
		slices.ContainsFunc(p.Threads, func(t image.Thread) bool { return t.SignalMask&(1<<(signal-1)) == 0 })
}

// isOrphaned reports a process group in which no member has a parent in another group of the same session. The kernel
// discards SIGTSTP, SIGTTIN and SIGTTOU there.
func isOrphaned(m *image.Image, group int) bool {
	return !slices.ContainsFunc(m.Processes, func(p image.Process) bool {
		if p.PGID != group {
			return false
		}
		parent := kind.MemberOf(m, p.PPID)
		return parent != nil && parent.PGID != group && parent.SID == p.SID
	})
}
