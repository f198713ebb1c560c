package parasite

import (
	"bytes"
	"cmp"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// Register sets, from include/uapi/linux/elf.h.
const (
	nt386IOPerm  = 0x201
	ntX86XState  = 0x202
	ntX86ShStack = 0x204
)

// XState is the thread's floating-point and vector state in the standard
// format of XSAVE (Intel SDM volume 1, chapter 13).
func (t *Thread) XState() ([]byte, error) {
	// The state with every component that exists today, AMX included, is 11 KiB.
	buf := make([]byte, cmp.Or(xstateBytes.Load(), 16<<10))
	var n int
	err := t.process.tracer.Do(func() error {
		return t.regset(unix.PTRACE_GETREGSET, ntX86XState, buf, &n)
	})
	if err == nil {
		xstateBytes.Store(int64(n))
	}
	return buf[:n:n], err
}

// xstateBytes is the size of the state, which is the same for all threads of a host; 0: not known yet.
var xstateBytes atomic.Int64

// SetXState sets the floating-point and vector state. The kernel wants the
// size that this machine's own state has, which XState tells.
func (t *Thread) SetXState(state []byte) error {
	if t.parked != nil && bytes.Equal(t.parked.xstate, state) {
		return nil
	}
	return t.process.tracer.Do(func() error {
		err := t.regset(unix.PTRACE_SETREGSET, ntX86XState, state, nil)
		if err == nil && t.parked != nil {
			t.parked.xstate = append(t.parked.xstate[:0], state...)
		}
		return err
	})
}

// HasIOPermissions reports that the thread may use I/O ports (ioperm(2)).
func (t *Thread) HasIOPermissions() (bool, error) {
	return t.hasRegset(nt386IOPerm)
}

// HasShadowStack reports that the thread runs with a user shadow stack.
func (t *Thread) HasShadowStack() (bool, error) {
	return t.hasRegset(ntX86ShStack)
}

// jumpTo makes injected code run next, without flags that would disturb it.
func jumpTo(regs *Registers, at uintptr) {
	regs.Rip = uint64(at)
	regs.Eflags &^= flagDirection | flagTrap
}

// setAttendant makes attendant_amd64.s run next, with the addresses of its stack
// and of a full signal set.
func setAttendant(regs *Registers, at uintptr, stack, signals uint64) {
	jumpTo(regs, at)
	regs.Orig_rax = ^uint64(0)
	regs.Rbx, regs.R12, regs.R13 = stack, signals, Signals+1
}
