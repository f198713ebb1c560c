package task

import (
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// IOFlusher handles threads by which the kernel writes out memory, as those of a file system or block device in user space, and
// whom it must not have wait for that (PR_SET_IO_FLUSHER). Setting it takes CAP_SYS_RESOURCE. So does
// PR_GET_IO_FLUSHER, for which an AppArmor profile would log a denial, so the dump reads /proc instead.
var IOFlusher = kind.Process{
	Name:    "I/O flushers",
	Refresh: kind.Unchanged,
	Dump: func(d *kind.ProcessDump) error {
		for t := range d.Distinct(func(to, from *image.Thread) { to.IOFlusher = from.IOFlusher }) {
			stat, err := d.Proc.ThreadStat(t.TID)
			if err != nil {
				return err
			}
			t.IOFlusher = stat.IOFlusher()
		}
		return nil
	},
	Check: func(c *kind.Check, p *image.Process) {
		for i := range p.Threads {
			if p.Threads[i].IOFlusher && !maySetIOFlusher() {
				c.BlockUnless(c.Consent, migrate.CodePrivilege, "give the destination's agent CAP_SYS_RESOURCE", "thread %d is an I/O flusher (PR_SET_IO_FLUSHER)", p.Threads[i].TID)
			}
		}
	},
	Restore: func(r *kind.ProcessRestore) error {
		for i := range r.Process.Threads {
			if t := &r.Process.Threads[i]; t.IOFlusher && maySetIOFlusher() {
				if _, err := r.Shell.Thread(t.TID).Syscall(r.Ctx, unix.SYS_PRCTL, unix.PR_SET_IO_FLUSHER, 1); err != nil {
					return err
				}
			}
		}
		return nil
	},
}

func maySetIOFlusher() bool { return kind.OwnCapabilities()&(1<<unix.CAP_SYS_RESOURCE) != 0 }
