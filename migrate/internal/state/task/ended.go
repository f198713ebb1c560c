package task

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/parasite"
)

// EndedChildren handles those that a process has not asked for their status yet (wait(2)). Nothing else is left of
// them. That their parent got a signal is among what is pending, or it has been delivered.
var EndedChildren = kind.Process{
	Name:        "zombie children",
	DumpsInTurn: true,
	Dump: func(d *kind.ProcessDump) error {
		if d.Seen != nil && !d.Verify && !d.Seen.HasChildren {
			return nil
		}
		if d.Baseline != nil {
			d.Then(func() error { return dumpEnded(d) })
			return nil
		}
		// The kernel lists children thread by thread, of which there may be thousands.
		b := d.Batch(d.First())
		const anyChild = 0 // P_ALL
		wait := b.Call(unix.SYS_WAITID, anyChild, 0, 0, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT|unix.WALL, 0)
		d.Then(func() error {
			_, err := b.Result(wait)
			if errors.Is(err, unix.ECHILD) {
				return nil
			}
			if err != nil {
				return err
			}
			return dumpEnded(d)
		})
		return nil
	},
}

func dumpEnded(d *kind.ProcessDump) error {
	const passing = 100 * time.Millisecond
	ctx, cancel := context.WithTimeoutCause(d.Ctx, passing, fmt.Errorf("%w: a child of process %d is neither in the tree nor a zombie", kind.ErrTryAgain, d.Proc.PID))
	defer cancel()
	children, err := d.Proc.Children()
	if err != nil {
		return err
	}
	for _, pid := range children {
		if child := kind.MemberOf(d.Image, pid); child != nil {
			if d.Inspect {
				d.AtLast(func() error { // when the child has been read
					defer d.About(kind.ProcessSubject(slices.Index(d.PIDs, d.Proc.PID)))()
					warnParentThread(d, child)
					return nil
				})
			}
			continue
		}
		stat, err := awaitEnd(ctx, pid) // on its way out it is not frozen with the others any more
		var status procfs.Status
		if err == nil {
			status, err = procfs.Process{PID: pid}.Status()
		}
		if kind.IsGone(err) {
			continue // its parent does not want to know
		}
		if err != nil {
			return err
		}
		ns.NoteOwn(d.TreeDump, pid)
		d.Process.Ended = append(d.Process.Ended, image.Ended{PID: pid, PGID: stat.PGID, SID: stat.SID, UID: status.UIDs[0], Name: stat.Command, Status: stat.ExitStatus})
	}
	return nil
}

// makeEnded makes the children that have ended. They are there until ExitZombies, as others have to do with them:
// process groups that they have led, sockets that they have made.
func makeEnded(ctx context.Context, r *kind.TreeRestore) error {
	for _, p := range r.Processes {
		for _, e := range p.Process.Ended {
			shell, err := cloneBrief(ctx, p.Shell, e.PID)
			if err != nil {
				return err
			}
			r.Zombies = append(r.Zombies, &kind.ProcessRestore{TreeRestore: r, Ctx: ctx, Shell: shell, Process: &image.Process{PID: e.PID, PGID: e.PGID, SID: e.SID}})
			if e.SID != e.PID {
				continue
			}
			if _, err := shell.Thread(e.PID).Syscall(ctx, unix.SYS_SETSID); err != nil {
				return fmt.Errorf("making process %d a session leader: %w", e.PID, err)
			}
		}
	}
	return nil
}

// ExitZombies ends them in the way that they did.
func ExitZombies(r *kind.TreeRestore) error {
	ended := r.Zombies
	for _, p := range r.Processes {
		if len(p.Process.Ended) == 0 {
			continue
		}
		if err := setChildAction(p, defaultAction); err != nil { // else they would be forgotten
			return err
		}
		for i := range p.Process.Ended {
			e := &p.Process.Ended[i]
			if err := EndAs(ended[i], e); err != nil {
				return fmt.Errorf("recreating zombie process %d, a child of process %d: %w", e.PID, p.Process.PID, err)
			}
		}
		ended = ended[len(p.Process.Ended):]
		if err := setChildAction(p, ignoringAction); err != nil { // which takes back that it was told (sigaction(2))
			return err
		}
	}
	return nil
}

func setChildAction(r *kind.ProcessRestore, handler uint64) error {
	b := r.Batch()
	setAction(b, unix.SIGCHLD, handler)
	return b.RunAll(r.Ctx)
}

// EndAs ends a child as it was: its user's, whose other processes may ask whether it is there.
func EndAs(r *kind.ProcessRestore, e *image.Ended) error {
	b := r.Batch()
	b.Call(unix.SYS_PRCTL, unix.PR_SET_NAME, b.String(e.Name))
	b.Call(unix.SYS_SETRESUID, uintptr(e.UID), uintptr(e.UID), uintptr(e.UID))
	b.Call(unix.SYS_PRCTL, unix.PR_SET_DUMPABLE, 0) // no core file, and no program that is told of it (core(5))
	if err := b.RunAll(r.Ctx); err != nil {
		return err
	}
	status := unix.WaitStatus(e.Status)
	if status.Exited() {
		if _, err := r.Shell.First().Syscall(r.Ctx, unix.SYS_EXIT_GROUP, uintptr(status.ExitStatus())); !errors.Is(err, parasite.ErrGone) {
			return fmt.Errorf("it did not exit: %w", err)
		}
		return r.Shell.Kill() // which lets go of it
	}
	// Its tracer would take some signals for its own, so it is not there any more when they come.
	if err := r.Shell.First().SetSignalMask(0); err != nil {
		return err
	}
	if err := errors.Join(unix.Kill(e.PID, status.Signal()), r.Shell.Detach()); err != nil {
		return err
	}
	_, err := awaitEnd(r.Ctx, e.PID)
	return err
}

// awaitEnd waits until nothing is left of a process but its status. Its first thread may have exited long before the others.
func awaitEnd(ctx context.Context, pid int) (procfs.Stat, error) {
	ticker := time.NewTicker(100 * time.Microsecond)
	defer ticker.Stop()
	for {
		stat, err := procfs.Process{PID: pid}.Stat()
		var threads []int
		if err == nil && stat.State == 'Z' {
			threads, err = procfs.Process{PID: pid}.Threads()
		}
		if err != nil || len(threads) == 1 {
			return stat, err
		}
		select {
		case <-ctx.Done():
			return stat, context.Cause(ctx)
		case <-ticker.C:
		}
	}
}

// Zombies creates the skeletons of zombie children, which live until ExitZombies.
var Zombies = kind.Tree{Restore: func(r *kind.TreeRestore) error {
	if err := makeEnded(r.Context(), r); err != nil {
		return fmt.Errorf("recreating zombie children: %w", err)
	}
	return nil
}}
