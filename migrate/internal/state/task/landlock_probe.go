package task

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/parasite"
)

// LandlockProbe replaces [Landlock] on hosts without BPF. A thread in a Landlock domain may not inspect a process
// outside it (ptrace(2), "Ptrace access mode checking"), so the thread calls kcmp(2) on a process with its own IDs.
// A profile of AppArmor or SELinux that forbids the call has the same result, and logs a denial.
var LandlockProbe = kind.Process{
	Name:        "Landlock domains",
	DumpsInTurn: true,
	Refresh:     kind.Unchanged,
	Dump: func(d *kind.ProcessDump) error {
		if d.Readers.Threads.ReadsLandlock() {
			return nil
		}
		for t := range d.Distinct(nil) {
			status, err := d.Status(t.TID)
			if err != nil {
				return err
			}
			pid, err := outsidersOf(d).launch(d.Ctx, d.Namespace, idPair{status.UIDs[0], status.GIDs[0]})
			if err != nil {
				return fmt.Errorf("starting a process for the Landlock probe of thread %d: %w", t.TID, err)
			}
			b := d.Batch(t.TID)
			look := b.Call(unix.SYS_KCMP, uintptr(pid), uintptr(pid), kind.KcmpVM, 0, 0)
			d.Then(func() error {
				_, err := b.Result(look)
				switch {
				case errors.Is(err, unix.EPERM):
					d.Block(migrate.CodeProcessState, "restart the program without its sandbox; for an AppArmor or SELinux profile, run the agent with CAP_BPF on a kernel with BTF", "thread %d is in a Landlock domain or confined by another security module, which the agent cannot tell apart without BPF", t.TID)
				case errors.Is(err, unix.ESRCH) && len(d.Blockers) == 0: // somebody has killed it
					clear(outsidersOf(d).pids)
					return fmt.Errorf("the process for the Landlock probe of thread %d exited: %w", t.TID, kind.ErrTryAgain)
				case err != nil && len(d.Blockers) == 0: // it is not, if it is in another PID namespace
					return fmt.Errorf("probing thread %d for a Landlock domain: %w", t.TID, err)
				}
				return nil
			})
		}
		return nil
	},
}

// outsiders are empty processes for threads to look at, one for each pair of
// ids. To make one takes longer than everything else about a thread, so they
// are made before the tree is stopped, and only for ids that are new after.
type outsiders struct {
	tracer *parasite.Tracer
	pids   map[idPair]int // as the tree sees them
}

type idPair struct{ uid, gid uint32 }

var outsidersOf = kind.PerMigration(kind.Zero[outsiders])

// NoteIDs makes them for the threads of running processes. It is to be called
// before these are stopped for a dump.
func NoteIDs(ctx context.Context, d *kind.TreeDump, pids []int) error {
	if d.Readers.Threads.ReadsLandlock() {
		return nil
	}
	for _, pid := range pids {
		p := procfs.Process{PID: pid}
		tids, err := p.Threads()
		if err != nil && !kind.IsGone(err) {
			return err
		}
		for _, tid := range tids {
			status, err := p.ThreadStatus(tid)
			if kind.IsGone(err) || errors.Is(err, os.ErrNotExist) {
				continue
			}
			if err == nil {
				_, err = outsidersOf(d).launch(ctx, d.Namespace, idPair{status.UIDs[0], status.GIDs[0]})
			}
			if err != nil {
				return fmt.Errorf("starting a process for the Landlock probe of thread %d: %w", tid, err)
			}
		}
	}
	return nil
}

// launch makes an empty process that whoever has these real ids, and no
// capability, may look at.
func (o *outsiders) launch(ctx context.Context, in kind.Namespace, of idPair) (int, error) {
	if pid, ok := o.pids[of]; ok {
		return pid, nil
	}
	if o.tracer == nil {
		o.tracer, o.pids = parasite.NewTracer(), make(map[idPair]int)
	}
	p, err := ns.LaunchBeside(ctx, o.tracer, in.Init)
	if err != nil {
		return 0, err
	}
	b := p.First().Batch(ctx)
	if in.User { // a thread may not look at a process outside its user namespace either
		b.Call(unix.SYS_PIDFD_OPEN, uintptr(in.Member), 0) // becomes 0
		b.Call(unix.SYS_SETNS, 0, unix.CLONE_NEWUSER)
		b.Call(unix.SYS_CLOSE, 0)
	}
	b.Call(unix.SYS_SETRESGID, uintptr(of.gid), uintptr(of.gid), uintptr(of.gid))
	b.Call(unix.SYS_SETRESUID, uintptr(of.uid), uintptr(of.uid), uintptr(of.uid))
	kind.Capset(b, 0, 0, 0)
	b.Call(unix.SYS_PRCTL, unix.PR_SET_DUMPABLE, 1, 0, 0, 0)
	ask := b.Call(unix.SYS_GETPID)
	if err := b.RunAll(ctx); err != nil {
		return 0, err
	}
	pid, err := b.Result(ask)
	o.pids[of] = int(pid)
	return int(pid), err
}

// Close ends the processes.
func (o *outsiders) Close() error {
	if o.tracer == nil {
		return nil
	}
	err := o.tracer.Close()
	o.tracer, o.pids = nil, nil
	return err
}
