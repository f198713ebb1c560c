package task

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"structs"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
	"github.com/pagurus-project/pagurus/parasite"
)

// ThreadRegistrations handles what a thread has told the kernel about itself, and its
// registers, which are read here and set last (PutThreads).
var ThreadRegistrations = kind.Process{
	Name: "threads",
	Dump: func(d *kind.ProcessDump) error {
		for t := range d.Distinct(nil) {
			checkRegisterSets(d, t.TID)
		}
		for i := range d.Process.Threads {
			if d.Ctx.Err() != nil {
				return context.Cause(d.Ctx)
			}
			if err := dumpThread(d, &d.Process.Threads[i]); err != nil {
				return fmt.Errorf("thread %d: %w", d.Process.Threads[i].TID, err)
			}
		}
		return nil
	},
	Refresh: refreshThreads,
	Check:   checkRegisters,
	// The rest is set by registerThreads. A policy is needed now, as it decides where locked memory is placed.
	Restore: func(r *kind.ProcessRestore) error {
		return r.EachThread(func(b *parasite.Batch, t *image.Thread) {
			if t.Policy != (image.MemoryPolicy{}) {
				mm.AddPolicy(b, t)
			}
		})
	},
}

// CheckCode reports threads of stopped processes that run 32-bit code, or handle system calls by themselves. The error
// says that there are some: no remote call can be made in them.
func CheckCode(d *kind.TreeDump, stopped []*parasite.Process) error {
	var found error
	compat := false
	err := parasite.InTurn(stopped, func(i int) error {
		p := stopped[i]
		for _, tid := range p.ThreadIDs() {
			err := p.Thread(tid).CanCall()
			switch {
			case err == nil:
				continue
			case errors.Is(err, parasite.ErrCompat):
				if !compat { // the remedy is the same for all threads
					d.Block(migrate.CodeCompat, "run a 64-bit build of the program", "thread %d of process %d runs 32-bit code", tid, p.PID())
				}
				compat = true
			case errors.Is(err, parasite.ErrVeiled):
				d.Block(migrate.CodeProcessState, "restart the program without secret memory", "thread %d of process %d has its restartable sequences (rseq) in unreadable memory", tid, p.PID())
			case errors.Is(err, parasite.ErrDispatch):
				d.Block(migrate.CodeProcessState, "try again when it is idle", "thread %d of process %d handles its system calls itself (PR_SET_SYSCALL_USER_DISPATCH)", tid, p.PID())
			}
			found = err
		}
		if d.Inspect && found == nil {
			found = checkDispatchReadable(d, p)
		}
		return nil
	})
	return errors.Join(found, err)
}

// checkDispatchReadable blocks a process with syscall user dispatch on a kernel whose ptrace cannot read it. The setting would
// be lost, and an injected call could end the process.
func checkDispatchReadable(d *kind.TreeDump, p *parasite.Process) error {
	if p.Thread(p.ThreadIDs()[0]).ReadsUserDispatch() {
		return nil
	}
	tasks, err := d.Readers.Tasks.Tasks(procfs.Process{PID: p.PID()})
	if err != nil || !slices.ContainsFunc(tasks, func(t kstate.Task) bool { return t.Dispatches }) {
		return err
	}
	d.Block(migrate.CodeProcessState, "restart the program on the destination, or upgrade the source to Linux 6.4 or later", "process %d uses PR_SET_SYSCALL_USER_DISPATCH, which the source's kernel cannot report", p.PID())
	return parasite.ErrDispatch
}

func dumpThread(d *kind.ProcessDump, t *image.Thread) error {
	thread := d.Target.Thread(t.TID)
	regs := noteContext(d, t, thread.Context())
	rseq, err := thread.Rseq()
	if err != nil {
		return err
	}
	if rseq.Address != 0 { // Linux 6.1 reports a size in any case
		t.Rseq = image.Rseq{Address: rseq.Address, Bytes: rseq.Size, Signature: rseq.Signature}
	}
	// A baseline needs the rest only to check its snapshot, for which a few threads suffice.
	const samples = 8
	if !d.ForBaseline || d.Verify || slices.ContainsFunc(d.Process.Threads[:min(samples, len(d.Process.Threads))], func(s image.Thread) bool { return s.TID == t.TID }) {
		if err := dumpChanging(t, thread); err != nil {
			return err
		}
	}
	if facts, ok := d.Facts(t.TID); ok {
		useFacts(t, &facts, stackPointer(&regs))
		return readRobustList(t)
	}
	name, err := d.Proc.Read(fmt.Sprintf("task/%d/comm", t.TID))
	if err != nil {
		return err
	}
	t.Name = strings.TrimSuffix(string(name), "\n")
	return dumpRegistrations(d, t)
}

// dumpChanging reads what a snapshot also shows.
func dumpChanging(t *image.Thread, thread *parasite.Thread) (err error) {
	if t.XState, err = thread.XState(); err != nil {
		return err
	}
	if t.SignalMask, err = thread.SignalMask(); err != nil {
		return err
	}
	dispatch, err := thread.UserDispatch()
	t.Dispatch = image.UserDispatch(dispatch)
	return err
}

// noteContext records a thread's registers and its interrupted call, and returns the former.
func noteContext(d *kind.ProcessDump, t *image.Thread, c parasite.Context) parasite.Registers {
	if t.Call = nil; c.Call.InSystemCall() {
		t.Call = &image.SystemCall{Nr: c.Call.Nr, Args: c.Call.Args, Restart: int(c.Call.Restart)}
		nameCall(d.TreeDump, t.TID, t.Call, &c.Registers)
		t.Call.Remaining = left(d, t)
	}
	t.Registers = registerBytes(&c.Registers)
	return c.Registers
}

func checkRegisterSets(d *kind.ProcessDump, tid int) {
	thread := d.Target.Thread(tid)
	if has, err := thread.HasShadowStack(); err != nil || has {
		d.Block(migrate.CodeProcessState, "restart the program without shadow stacks (GLIBC_TUNABLES)", "thread %d has a shadow stack", tid)
	}
	if has, err := thread.HasIOPermissions(); err != nil || has {
		d.Block(migrate.CodeProcessState, "restart the program without ioperm or iopl", "thread %d may use I/O ports", tid)
	}
}

// Flags of sigaltstack(2) (include/uapi/linux/signal.h).
const (
	stackInUse      = 1 // SS_ONSTACK, only ever reported
	stackDisabled   = 2
	stackAutoDisarm = 1 << 31
)

// useFacts takes the name and the registrations from the BPF pass, which saves the thread's injected calls.
func useFacts(t *image.Thread, facts *kstate.Thread, stackPointer uint64) {
	flags := facts.AltStackFlags & stackAutoDisarm
	switch {
	case facts.AltStackBytes == 0:
		flags |= stackDisabled
	case flags == 0 && stackPointer > facts.AltStack && stackPointer-facts.AltStack <= facts.AltStackBytes:
		flags = stackInUse
	}
	t.Name, t.ClearTID = facts.Name, facts.ClearTID
	t.AltStack = image.AltStack{Pointer: facts.AltStack, Flags: int(int32(flags)), Bytes: facts.AltStackBytes}
}

// dumpRegistrations adds the calls that only the thread itself can make.
func dumpRegistrations(d *kind.ProcessDump, t *image.Thread) error {
	b := d.Batch(t.TID)
	stack := b.Space(stackBytes)
	getStack := b.Call(unix.SYS_SIGALTSTACK, 0, stack)
	clear := b.Space(8)
	getClear := b.Call(unix.SYS_PRCTL, unix.PR_GET_TID_ADDRESS, clear, 0, 0, 0)
	head, length := b.Space(8), b.Space(8)
	getList := b.Call(unix.SYS_GET_ROBUST_LIST, 0, head, length)
	d.Then(func() error {
		for _, call := range []int{getStack, getClear, getList} {
			if _, err := b.Result(call); err != nil {
				return fmt.Errorf("thread %d: %w", t.TID, err)
			}
		}
		var s stackABI
		parasite.Into(b, stack, &s)
		t.AltStack = image.AltStack{Pointer: s.pointer, Flags: int(s.flags), Bytes: s.size}
		t.ClearTID = kind.Uint64s(b.Read(clear, 8))[0]
		t.RobustList = kind.Uint64s(b.Read(head, 8))[0]
		t.RobustLen = kind.Uint64s(b.Read(length, 8))[0]
		return nil
	})
	return nil
}

// stackABI is struct sigaltstack.
type stackABI struct {
	_       structs.HostLayout
	pointer uint64
	flags   int32
	_       int32
	size    uint64
}

const stackBytes = 24

func addRegistrations(b *parasite.Batch, t *image.Thread) {
	b.Call(unix.SYS_PRCTL, unix.PR_SET_NAME, b.String(t.Name), 0, 0, 0)
	mm.AddPolicy(b, t)
	stack := stackABI{pointer: t.AltStack.Pointer, flags: int32(t.AltStack.Flags &^ stackInUse), size: t.AltStack.Bytes}
	b.Call(unix.SYS_SIGALTSTACK, parasite.Struct(b, &stack), 0)
	b.Call(unix.SYS_SET_TID_ADDRESS, uintptr(t.ClearTID))
	if t.RobustLen != 0 {
		b.Call(unix.SYS_SET_ROBUST_LIST, uintptr(t.RobustList), uintptr(t.RobustLen))
	}
}

// turnOnDispatch comes when no thread has privileges any more: a selector that cannot be read ends the process with a core, past
// its tracer (syscall_user_dispatch, kernel/entry/syscall_user_dispatch.c).
func turnOnDispatch(r *kind.ProcessRestore) error {
	const prSetSyscallUserDispatch = 59
	for i := range r.Process.Threads {
		t := &r.Process.Threads[i]
		if d := t.Dispatch; d.Mode != 0 {
			_, err := r.Shell.Thread(t.TID).Syscall(r.Ctx, unix.SYS_PRCTL, prSetSyscallUserDispatch, uintptr(d.Mode), uintptr(d.Offset), uintptr(d.Len), uintptr(d.Selector))
			if err != nil {
				return fmt.Errorf("enabling syscall user dispatch for thread %d: %w", t.TID, err)
			}
		}
	}
	return nil
}

// registerThreads comes when no thread of the tree has privileges any more: by what it has in its memory a program can have the
// kernel run its own code in the place of our calls (rseq(2)).
func registerThreads(r *kind.ProcessRestore) error {
	err := r.EachThread(func(b *parasite.Batch, t *image.Thread) {
		addRegistrations(b, t)
		if t.Rseq.Address != 0 {
			b.Call(unix.SYS_RSEQ, uintptr(t.Rseq.Address), uintptr(t.Rseq.Bytes), 0, uintptr(t.Rseq.Signature))
		}
	})
	if err != nil {
		return fmt.Errorf("restoring thread registrations: %w", err)
	}
	return nil
}
