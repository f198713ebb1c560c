package task

import (
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// Cores handles with whom a thread may share a processor core (Documentation/admin-guide/hw-vuln/core-scheduling.rst). The
// kernel tells a cookie of each thread, which is another one wherever it is made; the same threads have the same one.
var Cores = kind.Process{
	Name:           "core scheduling",
	RestoresInTurn: true,
	Needed: func(_ *image.Image, p *image.Process) bool {
		return slices.ContainsFunc(p.Threads, func(t image.Thread) bool { return t.CoreCookie != 0 })
	},
	Refresh: kind.Unchanged,
	Dump: func(d *kind.ProcessDump) error {
		for t := range d.Distinct(func(to, from *image.Thread) { to.CoreCookie = from.CoreCookie }) {
			b := d.Batch(t.TID)
			out := b.Space(8)
			get := b.Call(unix.SYS_PRCTL, unix.PR_SCHED_CORE, unix.PR_SCHED_CORE_GET, 0, unix.PR_SCHED_CORE_SCOPE_THREAD, out)
			d.Then(func() error {
				_, err := b.Result(get)
				if noCoreScheduling(err) {
					return nil
				}
				t.CoreCookie = kind.Uint64s(b.Read(out, 8))[0]
				return err
			})
		}
		return nil
	},
	Check: func(c *kind.Check, p *image.Process) {
		for i := range p.Threads {
			if t := &p.Threads[i]; t.CoreCookie != 0 && errors.Is(coreScheduling(), unix.EINVAL) {
				c.BlockUnless(c.Consent, migrate.CodeDegraded, "choose a host whose kernel has CONFIG_SCHED_CORE", "thread %d uses core scheduling, which the destination kernel does not support", t.TID)
			}
		}
	},
	Restore: func(r *kind.ProcessRestore) error {
		if coreScheduling() != nil {
			return nil // degraded, and accepted, or nobody shares a core here
		}
		for i := range r.Process.Threads {
			t := &r.Process.Threads[i]
			if t.CoreCookie == 0 {
				continue
			}
			command, from := uintptr(unix.PR_SCHED_CORE_SHARE_FROM), restoredCookies(r).coreCookies[t.CoreCookie]
			if from == 0 {
				command, restoredCookies(r).coreCookies[t.CoreCookie] = unix.PR_SCHED_CORE_CREATE, t.TID
			}
			if _, err := r.Shell.Thread(t.TID).Syscall(r.Ctx, unix.SYS_PRCTL, unix.PR_SCHED_CORE, command, uintptr(r.Shell.Inner(from)), unix.PR_SCHED_CORE_SCOPE_THREAD, 0); err != nil {
				return err
			}
		}
		return nil
	},
}

// cookieRestore tracks core scheduling cookies.
type cookieRestore struct {
	coreCookies map[uint64]int // the first thread that has each
}

var restoredCookies = kind.PerRestore(func() *cookieRestore {
	return &cookieRestore{coreCookies: make(map[uint64]int)}
})

// noCoreScheduling reports the errors of a kernel without it, or of one whose processors have one thread a core.
func noCoreScheduling(err error) bool {
	return errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENODEV)
}

// coreScheduling is why it cannot be had here, or nil.
func coreScheduling() error {
	_, err := unix.PrctlRetInt(unix.PR_SCHED_CORE, unix.PR_SCHED_CORE_GET, 0, unix.PR_SCHED_CORE_SCOPE_THREAD, 0)
	if noCoreScheduling(err) {
		return err
	}
	return nil // there is nowhere to write the answer to
}
