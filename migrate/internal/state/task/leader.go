package task

import (
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// ExitedLeader handles a first thread that has exited while others live on. A shell has one all the same, as long as anything
// needs its /proc/self. It exits before filters could forbid that, and before children ask for a signal at their parent's death.
var ExitedLeader = kind.Process{
	Name:           "the main thread",
	RestoresInTurn: true,
	Needed:         func(_ *image.Image, p *image.Process) bool { return p.Leader != nil },
	Refresh:        kind.Unchanged,
	Dump: func(d *kind.ProcessDump) error {
		if d.First() == d.Proc.PID {
			return nil
		}
		stat, err := d.Proc.ThreadStat(d.Proc.PID)
		if err != nil {
			return err
		}
		status, err := d.Status(d.Proc.PID)
		d.Process.Leader = &image.ExitedLeader{Name: stat.Command, UIDs: [3]uint32(status.UIDs[:]), GIDs: [3]uint32(status.GIDs[:])}
		return err
	},
	Check: func(c *kind.Check, p *image.Process) {
		if p.Leader != nil && !procfs.OpensThreads() {
			c.Block(migrate.CodeProcessState, "choose a host with Linux 6.9 or later", "the main thread of process %d has exited while other threads are still running", p.PID)
		}
	},
	Restore: func(r *kind.ProcessRestore) error {
		l := r.Process.Leader
		if l == nil {
			return nil
		}
		b := r.Batch()
		b.Call(unix.SYS_PRCTL, unix.PR_SET_NAME, b.String(l.Name), 0, 0, 0)
		b.Call(unix.SYS_SETRESGID, uintptr(l.GIDs[0]), uintptr(l.GIDs[1]), uintptr(l.GIDs[2]))
		b.Call(unix.SYS_SETRESUID, uintptr(l.UIDs[0]), uintptr(l.UIDs[1]), uintptr(l.UIDs[2]))
		if err := b.RunAll(r.Ctx); err != nil {
			return err
		}
		return r.Shell.EndLeader(r.Ctx)
	},
}
