package task

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"structs"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// SignalActions handles what a process does with each signal (sigaction(2)).
var SignalActions = kind.Process{
	Name:    "signal actions",
	Refresh: kind.Unchanged,
	Dump: func(d *kind.ProcessDump) error {
		status, err := d.Status(d.First())
		if err != nil {
			return err
		}
		b := d.Batch(d.First())
		for signal := 1; signal <= maxSignal; signal++ {
			switch bit := uint64(1) << (signal - 1); {
			case status.SigIgn&bit != 0:
				// Ignored signals may have flags and a mask too, and what is ignored
				// by default shows up here only if that was asked for.
			case unix.Signal(signal) == unix.SIGCHLD: // whose flags count without a handler, too
			case status.SigCgt&bit == 0:
				continue
			}
			out := b.Space(sigactionBytes)
			get := b.Call(unix.SYS_RT_SIGACTION, uintptr(signal), 0, out, sigsetBytes)
			d.Then(func() error {
				if _, err := b.Result(get); err != nil {
					return err
				}
				var a sigactionABI
				parasite.Into(b, out, &a)
				if a.handler == defaultAction && a.flags&(noChildStop|noChildWait) == 0 {
					return nil
				}
				d.Process.Actions = append(d.Process.Actions, image.SignalAction{
					Signal: signal, Handler: a.handler, Flags: a.flags, Restorer: a.restorer, Mask: a.mask,
				})
				return nil
			})
		}
		return nil
	},
	Restore: restoreActions,
}

// IgnoreChildren has a shell, and all that it clones, ignore what becomes of its children: those that end
// are forgotten at once, and it is sent no signal of that, which would reach the program later.
func IgnoreChildren(ctx context.Context, shell *parasite.Process) error {
	b := shell.First().Batch(ctx)
	setAction(b, unix.SIGCHLD, ignoringAction)
	return b.RunAll(ctx)
}

// Handlers of signals that have none (include/uapi/asm-generic/signal-defs.h).
const (
	defaultAction  = 0
	ignoringAction = 1
)

// SA_NOCLDSTOP and SA_NOCLDWAIT, likewise.
const (
	noChildStop = 1
	noChildWait = 2
)

// ForgetChild does what IgnoreChildren does not for a child that has ended, and has another exit signal than SIGCHLD (clone(2)).
func ForgetChild(ctx context.Context, shell *parasite.Process, pid int, signal unix.Signal) error {
	_, err := shell.First().Syscall(ctx, unix.SYS_WAIT4, uintptr(shell.Inner(pid)), 0, unix.WALL|unix.WNOHANG, 0)
	if errors.Is(err, unix.ECHILD) { // it was adopted, with SIGCHLD
		return nil
	}
	if err != nil || signal == 0 {
		return err
	}
	return Forget(ctx, shell, signal)
}

// Forget takes signals back that a shell has got while it was made: the program has not.
func Forget(ctx context.Context, shell *parasite.Process, signals ...unix.Signal) error {
	b := shell.First().Batch(ctx)
	for _, signal := range signals {
		before := b.Space(sigactionBytes) // it may be pre-staged
		// Ignoring a signal discards it (sigaction(2)).
		b.Call(unix.SYS_RT_SIGACTION, uintptr(signal), parasite.Struct(b, &sigactionABI{handler: ignoringAction}), before, sigsetBytes)
		b.Call(unix.SYS_RT_SIGACTION, uintptr(signal), before, 0, sigsetBytes)
	}
	return b.RunAll(ctx)
}

func setAction(b *parasite.Batch, signal unix.Signal, handler uint64) {
	abi := sigactionABI{handler: handler}
	b.Call(unix.SYS_RT_SIGACTION, uintptr(signal), parasite.Struct(b, &abi), 0, sigsetBytes)
}

// settleTraps sets the action of SIGTRAP once more, after the last breakpoint, and sends those that are pending.
func settleTraps(r *kind.ProcessRestore) error {
	for i := range r.Process.Actions {
		a := &r.Process.Actions[i]
		if unix.Signal(a.Signal) != unix.SIGTRAP {
			continue
		}
		memory, abi := r.Shell.Scratch().Data, actionABI(a)
		if err := r.Shell.WriteMemory(memory, kind.BytesOf(&abi)); err != nil {
			return err
		}
		if _, err := r.Shell.First().PlainSyscall(r.Ctx, unix.SYS_RT_SIGACTION, uintptr(a.Signal), memory, 0, sigsetBytes); err != nil {
			return fmt.Errorf("setting the action of %v: %w", unix.SIGTRAP, err)
		}
	}
	for q := range pending(r) {
		at := slices.IndexFunc(q.infos, isTrap)
		if at < 0 {
			continue
		}
		memory := r.Shell.Scratch().Data
		err := r.Shell.WriteMemory(memory, q.infos[at])
		for _, tid := range r.Shell.ThreadIDs() {
			err = errors.Join(err, r.Shell.Thread(tid).SetSignalMask(^uint64(0)))
		}
		if err == nil {
			_, err = q.by.PlainSyscall(r.Ctx, q.call, append(q.to, uintptr(unix.SIGTRAP), memory)...)
		}
		if err != nil {
			return fmt.Errorf("sending %v: %w", unix.SIGTRAP, err)
		}
	}
	return nil
}

const (
	maxSignal      = 64
	sigsetBytes    = 8
	sigactionBytes = 32
)

// sigactionABI is the kernel's struct sigaction (include/linux/signal_types.h).
type sigactionABI struct {
	_        structs.HostLayout
	handler  uint64
	flags    uint64
	restorer uint64
	mask     uint64
}

func actionABI(a *image.SignalAction) sigactionABI {
	return sigactionABI{handler: a.Handler, flags: a.Flags, restorer: a.Restorer, mask: a.Mask}
}

// PendingSignals handles signals that were sent and not delivered. While a shell is
// built all signals are blocked in it, so they stay pending.
var PendingSignals = kind.Process{
	Name: "pending signals",
	Dump: func(d *kind.ProcessDump) error {
		if d.Target != nil { // see MayHaveSignals
			d.Then(func() error { return readPending(d) }) // after timers were asked for: one that expires in between would be lost
		}
		return nil
	},
	Restore: func(r *kind.ProcessRestore) error {
		const atOnce = 1000 // which fit into a batch
		for q := range pending(r) {
			for some := range slices.Chunk(slices.DeleteFunc(slices.Clone(q.infos), isTrap), atOnce) {
				b := q.by.Batch(r.Ctx)
				for _, info := range some {
					b.Call(q.call, append(q.to, signalNumber(info), b.Bytes(info))...)
				}
				if err := b.RunAll(r.Ctx); err != nil {
					return fmt.Errorf("thread %d: %w", q.by.TID(), err)
				}
			}
		}
		return nil
	},
}

func readPending(d *kind.ProcessDump) error {
	shared, err := d.Target.First().PendingSignals(true)
	if err != nil {
		return err
	}
	d.Process.Pending = signalBytes(shared)
	for i := range d.Process.Threads {
		t := &d.Process.Threads[i]
		own, err := d.Target.Thread(t.TID).PendingSignals(false)
		if err != nil {
			return err
		}
		t.Pending = signalBytes(own)
	}
	return nil
}

func signalBytes(infos []parasite.SigInfo) [][]byte {
	var all [][]byte
	for i := range infos {
		all = append(all, slices.Clone(infos[i][:]))
	}
	return all
}

// A signalQueue is that of a process or a thread, with the call that fills it. They send signals to themselves: only then may these say
// that the kernel sent them (rt_sigqueueinfo(2)).
type signalQueue struct {
	infos [][]byte
	by    *parasite.Thread
	call  uintptr
	to    []uintptr // its first arguments
}

// pending yields all of them.
func pending(r *kind.ProcessRestore) iter.Seq[signalQueue] {
	return func(yield func(signalQueue) bool) {
		pid := uintptr(r.Shell.Inner(r.Process.PID))
		first := r.Shell.First() // any thread's id names the process, and only by its own may it speak for the kernel
		more := yield(signalQueue{r.Process.Pending, first, unix.SYS_RT_SIGQUEUEINFO, []uintptr{uintptr(r.Shell.Inner(first.TID()))}})
		for i := 0; more && i < len(r.Process.Threads); i++ {
			t := &r.Process.Threads[i]
			more = yield(signalQueue{t.Pending, r.Shell.Thread(t.TID), unix.SYS_RT_TGSIGQUEUEINFO, []uintptr{pid, uintptr(r.Shell.Inner(t.TID))}})
		}
	}
}

func isTrap(info []byte) bool { return signalNumber(info) == uintptr(unix.SIGTRAP) }

func signalNumber(info []byte) uintptr {
	var s parasite.SigInfo
	copy(s[:], info)
	return uintptr(s.Signal())
}
