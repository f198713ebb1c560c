package parasite

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
)

// Once a thread has registered its rseq area, the kernel may send it to any address that the area's content
// names whenever it returns to user space. In a launched process that content is the program's. So the
// registration is a thread's last call while another one has privileges: the thread is parked.

// ErrParked says that a thread would have to run although it is parked.
var ErrParked = errors.New("the thread is parked")

// parking is the state of a parked thread. It does not run, so what was set last need not be set again.
type parking struct {
	rseq   Rseq
	mask   uint64
	xstate []byte
}

// Park registers the rseq area of a thread of a launched process, and stops it before it returns from that call.
// It makes no more batches until [Thread.Unpark]. The area must be private memory, and keeps its content.
func (t *Thread) Park(ctx context.Context, r Rseq) error {
	return t.process.tracer.Do(func() error {
		if r.Address != 0 {
			if err := t.changeRseq(ctx, r, 0); err != nil {
				return err
			}
		}
		t.parked = &parking{rseq: r, mask: launchedMask}
		return nil
	})
}

// Unpark reverses Park. The thread executes one instruction, and the error says if that was not ours.
func (t *Thread) Unpark(ctx context.Context) error {
	const unregister = 1 // RSEQ_FLAG_UNREGISTER
	return t.process.tracer.Do(func() error {
		if err := t.blockSignals(); err != nil {
			return err
		}
		if t.parked != nil && t.parked.rseq.Address != 0 {
			var now Rseq
			if err := errors.Join(t.changeRseq(ctx, t.parked.rseq, unregister), t.readRseq(&now)); err != nil {
				return err
			}
			if now.Address != 0 {
				return fmt.Errorf("thread %d still has its rseq area", t.tid)
			}
		}
		t.parked = nil
		return nil
	})
}

// blockSignals comes before a thread runs that may be parked with the program's signal mask.
func (t *Thread) blockSignals() error {
	if t.parked == nil {
		return nil
	}
	return t.SetSignalMask(launchedMask)
}

// changeRseq calls rseq(2), and undoes what the kernel writes to the area.
func (t *Thread) changeRseq(ctx context.Context, r Rseq, flags uintptr) error {
	p, at := t.process, uintptr(r.Address)
	area := make([]byte, min(uintptr(r.Size), pageSize))
	if err := p.ReadMemory(at, area); err != nil {
		return err
	}
	if err := p.WriteMemory(at+rseqCS, make([]byte, 8)); err != nil {
		return err
	}
	call := Call{Nr: unix.SYS_RSEQ, Args: [6]uintptr{at, uintptr(r.Size), flags, uintptr(r.Signature)}}
	if err := errors.Join(t.stepCall(ctx, &call), call.Err()); err != nil {
		return fmt.Errorf("changing the rseq registration of thread %d: %w", t.tid, err)
	}
	return p.WriteMemory(at, area)
}

// stepCall makes one call in a launched process by a single step over the executor's instruction for that. The
// thread stops before it returns to user space. SIGTRAP must be neither blocked nor ignored.
func (t *Thread) stepCall(ctx context.Context, call *Call) error {
	if err := t.process.runDeferred(); err != nil {
		return err
	}
	at := t.process.scratch.Code + syscallOffset()
	regs := t.regs
	jumpTo(&regs, at)
	setCall(&regs, call)
	if err := t.writeRegisters(&regs); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := t.advance(ctx, unix.PTRACE_SINGLESTEP, stop.trap); err != nil {
		return err
	}
	now := Thread{process: t.process, tid: t.tid}
	if err := now.readRegisters(); err != nil {
		return err
	}
	if want := uint64(at) + uint64(len(syscallInstruction)); now.regs.PC() != want {
		return fmt.Errorf("thread %d of launched process %d stopped at %#x instead of %#x", t.tid, t.process.pid, now.regs.PC(), want)
	}
	call.Result = syscallResult(&now.regs)
	return nil
}
