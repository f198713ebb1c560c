package source

import (
	"context"
	"fmt"
	"slices"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/parasite"
)

// No thread may be inside the vDSO when it migrates to another kernel instance. The code there may differ (package vdso), and
// even identical code would combine this host's clock reading with the destination's time namespace offset.

func isVDSO(m image.Mapping) bool { return m.Backing == image.BackingKernel && m.Name == "[vdso]" }

// leaveVDSO has threads that were stopped there go on until they are outside.
func (t *processTree) leaveVDSO(ctx context.Context, stopped tracee.Tree) error {
	if !t.otherKernel {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), standTimeout)
	defer cancel()
	for _, p := range stopped {
		known := p.Layout
		if known == nil {
			var err error
			if known, err = kind.KernelMappings(p.PID); err != nil {
				return err
			}
		}
		at := slices.IndexFunc(known, isVDSO)
		if at < 0 {
			continue
		}
		for _, tid := range p.Stopped.ThreadIDs() {
			if err := p.Stopped.Thread(tid).LeaveVDSO(ctx, uintptr(known[at].Start), uintptr(known[at].End)); err != nil {
				return fmt.Errorf("%w: %w", kind.ErrTryAgain, err)
			}
		}
	}
	return nil
}

// How far above a thread's stack pointer a signal's frame is looked for, in bytes.
const (
	deepest          = 64 << 10
	deepestAlternate = 8 << 20 // sigaltstack(2) takes any size
)

// mustNotReturn makes sure that no signal handler is about to return there: it was interrupted in the middle of it.
func (t *processTree) mustNotReturn() error {
	if !t.otherKernel {
		return nil
	}
	var stack []byte
	for i, p := range t.processes {
		state := &t.image.Processes[i]
		at := slices.IndexFunc(state.Memory.Mappings, isVDSO)
		if at < 0 {
			continue
		}
		code := state.Memory.Mappings[at].AddressRange
		for j := range state.Threads {
			thread := &state.Threads[j]
			regs, err := task.RegistersOf(thread.Registers)
			if err != nil {
				return err
			}
			size := int(handlerStack(&state.Memory, thread, regs.Rsp))
			stack = slices.Grow(stack[:0], size)[:size]
			if _, err := p.Mem.ReadAt(stack, int64(regs.Rsp)); err != nil {
				continue // it has no stack, and so no handler
			}
			if parasite.ReturnsTo(stack, code.Start, code.End) {
				return fmt.Errorf("%w: thread %d is in a signal handler that will return into the vDSO", kind.ErrTryAgain, thread.TID)
			}
		}
	}
	return nil
}

// handlerStack is how many bytes above a thread's stack pointer may belong to a signal handler. One with an alternate stack has them there.
func handlerStack(memory *image.Memory, t *image.Thread, pointer uint64) uint64 {
	if alternate := t.AltStack; alternate.Bytes > 0 {
		if pointer < alternate.Pointer || pointer >= alternate.Pointer+alternate.Bytes {
			return 0
		}
		return min(alternate.Pointer+alternate.Bytes-pointer, deepestAlternate)
	}
	mapping := memory.At(pointer)
	if mapping == nil {
		return 0
	}
	return min(mapping.End-pointer, deepest)
}
