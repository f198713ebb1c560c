package parasite

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
)

// Threads of a launched process can make their calls at the same time: the tracer resumes all of them
// and then collects their stops, instead of waiting for each in turn.

// RunTogether has each of the threads tids of a launched process run a batch of its own, all at once.
// fill adds the calls for tids[i], and may be called twice for it. Every call must succeed.
func (p *Process) RunTogether(ctx context.Context, tids []int, fill func(i int, b *Batch)) error {
	if !p.launched || !p.scratch.mapped() {
		return fmt.Errorf("process %d was not launched here, or has no scratch memory", p.pid)
	}
	return p.tracer.Do(func() error {
		var group []*Batch
		used := 0
		for i := 0; i < len(tids); {
			b := &Batch{thread: p.threads[tids[i]], base: p.scratch.Data + uintptr(used)}
			if b.thread == nil {
				return fmt.Errorf("thread %d: %w", tids[i], ErrGone)
			}
			fill(i, b)
			switch {
			case len(b.calls) == 0:
			case b.thread.parked != nil:
				return fmt.Errorf("thread %d: %w", tids[i], ErrParked)
			case b.Room() >= used:
				group, used = append(group, b), used+len(b.arena)+len(b.calls)*int(callSize)
			case used == 0:
				return fmt.Errorf("%d calls with %d bytes: %w", len(b.calls), len(b.arena), ErrBatchFull)
			default:
				if err := p.runGroup(ctx, group); err != nil {
					return err
				}
				group, used = nil, 0
				continue
			}
			i++
		}
		return p.runGroup(ctx, group)
	})
}

// runGroup runs batches that lie one after the other in the scratch memory, each followed by its calls.
func (p *Process) runGroup(ctx context.Context, group []*Batch) error {
	if len(group) == 0 {
		return nil
	}
	if err := p.runDeferred(); err != nil {
		return err
	}
	var content []byte
	threads := make([]*Thread, len(group))
	for i, b := range group {
		content, threads[i] = append(content, b.arena...), b.thread
		regs := execution{code: p.scratch.Code, calls: p.scratch.Data + uintptr(len(content)), store: true}.enter(b.thread.regs, len(b.calls))
		if err := b.thread.writeRegisters(&regs); err != nil {
			return err
		}
		for _, c := range b.calls {
			content = append(content, bytesOf(&callABI{nr: c.Nr, args: c.Args})...)
		}
	}
	if err := p.WriteMemory(p.scratch.Data, content); err != nil {
		return err
	}
	if err := advanceTogether(ctx, threads, unix.PTRACE_CONT, stop.trap); err != nil {
		return err
	}
	if err := p.ReadMemory(p.scratch.Data, content); err != nil {
		return err
	}
	for _, b := range group {
		if err := b.thread.mustBeAtBreakpoint(p.scratch.Code); err != nil {
			return err
		}
		content = content[len(b.arena):]
		for i := range b.calls {
			var call callABI
			content = content[copy(bytesOf(&call), content):]
			b.calls[i].Result = call.result
		}
		if err := b.Err(); err != nil {
			return fmt.Errorf("thread %d: %w", b.thread.tid, err)
		}
	}
	return nil
}

// advanceTogether is advance for several threads. After an error, too, none of them runs.
func advanceTogether(ctx context.Context, threads []*Thread, request int, wanted func(stop) bool) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var errs []error
	var running []*Thread
	for _, t := range threads {
		if err := ptrace(request, t.tid, 0, 0); err != nil {
			errs = append(errs, err)
			break
		}
		running = append(running, t)
	}
	// The leader is last: if the process is killed, it is reported only after all other threads.
	for _, leader := range []bool{false, true} {
		for _, t := range running {
			if (t.tid == t.process.pid) != leader {
				continue
			}
			if err := t.awaitWanted(ctx, request, wanted); err != nil && len(errs) == 0 {
				errs = append(errs, err)
			}
		}
	}
	return errors.Join(errs...)
}

// A Wait is a blocking system call for BeginCalls.
type Wait struct {
	TID  int
	Nr   int
	Args [6]uint64
	// Restarts is the result: see [Thread.BeginCall].
	Restarts bool
}

// BeginCalls is [Thread.BeginCall] for several threads at once.
func (p *Process) BeginCalls(ctx context.Context, waits []Wait) error {
	if len(waits) == 0 {
		return nil
	}
	return p.tracer.Do(func() error {
		if err := p.runDeferred(); err != nil {
			return err
		}
		at, err := p.syscallAddress()
		if err != nil {
			return err
		}
		threads := make([]*Thread, len(waits))
		for i, w := range waits {
			if threads[i] = p.threads[w.TID]; threads[i] == nil {
				return fmt.Errorf("thread %d: %w", w.TID, ErrGone)
			}
			call, regs := Call{Nr: uintptr(w.Nr)}, threads[i].regs
			for j, arg := range w.Args {
				call.Args[j] = uintptr(arg)
			}
			jumpTo(&regs, at)
			setCall(&regs, &call)
			if err := errors.Join(threads[i].blockSignals(), threads[i].writeRegisters(&regs)); err != nil {
				return err
			}
		}
		if err := advanceTogether(ctx, threads, unix.PTRACE_SYSCALL, stop.syscall); err != nil {
			return err
		}
		for _, t := range threads {
			if err := ptrace(ptraceInterrupt, t.tid, 0, 0); err != nil {
				return err
			}
		}
		if err := advanceTogether(ctx, threads, unix.PTRACE_CONT, func(s stop) bool { return s.event() == ptraceEventStop }); err != nil {
			return err
		}
		for i, t := range threads {
			now := Thread{process: p, tid: t.tid}
			if err := now.readRegisters(); err != nil {
				return err
			}
			waits[i].Restarts = int64(syscallResult(&now.regs)) == -int64(RestartRemainder)
		}
		return nil
	})
}
