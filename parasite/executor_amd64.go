package parasite

import (
	"bytes"
	"encoding/binary"
	"errors"
	"structs"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

func executorAddress() uintptr

func attendantAddress() uintptr

// codeEnd stands behind the last instruction of code that is copied into targets (*_amd64.s).
const codeEnd = 0x70616775727573cc

// executorCode is the machine code of the executor.
var executorCode = sync.OnceValue(func() []byte { return codeAt(executorAddress()) })

// releasedExecutor is the executor of release 5088287 and earlier, which an agent may have left in a process before an
// upgrade. It calls tkill(2) instead of getpgid(2).
var releasedExecutor = sync.OnceValue(func() []byte {
	load := func(nr byte) []byte { return []byte{0x48, 0xc7, 0xc0, nr, 0, 0, 0} } // MOVQ $nr, AX
	return bytes.Replace(executorCode(), load(unix.SYS_GETPGID), load(unix.SYS_TKILL), 1)
})

// attendantCode is that of who stands in for a program.
var attendantCode = sync.OnceValue(func() []byte { return codeAt(attendantAddress()) })

func codeAt(addr uintptr) []byte {
	const most = 1024
	text := textBytes(addr, most)
	for i := range most - 8 {
		if binary.LittleEndian.Uint64(text[i:]) == codeEnd {
			return append([]byte(nil), text[:i]...)
		}
	}
	panic("parasite: code has no end marker")
}

// breakpointOffset is where, from the start of the code, a thread stands that
// has run into the executor's breakpoint.
var breakpointOffset = sync.OnceValue(func() uintptr {
	at := bytes.Index(executorCode(), []byte{0xcc, 0x90}) // INT3, NOP
	if at < 0 {
		panic("parasite: executor has no breakpoint")
	}
	return uintptr(at + 1)
})

// syscallOffset is where the executor has its first system call instruction.
var syscallOffset = sync.OnceValue(func() uintptr { return uintptr(bytes.Index(executorCode(), syscallInstruction)) })

// slotsABI stands behind the executor's code in a target and holds what the
// executor puts back at its end. The offsets are used in executor_amd64.s.
type slotsABI struct {
	_        structs.HostLayout
	r14      uint64   // 0
	rip      uint64   // 8
	rsp      uint64   // 16
	flags    uint64   // 24
	rax      uint64   // 32
	rbx      uint64   // 40
	rcx      uint64   // 48
	rdx      uint64   // 56
	rsi      uint64   // 64
	rdi      uint64   // 72
	rbp      uint64   // 80
	r8       uint64   // 88
	r9       uint64   // 96
	r10      uint64   // 104
	r11      uint64   // 112
	r12      uint64   // 120
	r13      uint64   // 128
	mask     uint64   // 136
	blockAll uint64   // 144
	r15      uint64   // 152
	pause    [2]int64 // 160, a struct timespec
}

// lookPause is the time between two looks of an executor that is done whether
// its tracer is still there.
const lookPause = 10 * time.Millisecond

const slotsSize = unsafe.Sizeof(slotsABI{})

// slotsFor is what makes the executor return to the program as regs and mask describe it.
func slotsFor(regs *Registers, mask uint64) slotsABI {
	return slotsABI{
		rip: regs.Rip, rsp: regs.Rsp, flags: regs.Eflags,
		rax: regs.Rax, rbx: regs.Rbx, rcx: regs.Rcx, rdx: regs.Rdx,
		rsi: regs.Rsi, rdi: regs.Rdi, rbp: regs.Rbp,
		r8: regs.R8, r9: regs.R9, r10: regs.R10, r11: regs.R11,
		r12: regs.R12, r13: regs.R13, r14: regs.R14, r15: regs.R15,
		mask: mask, blockAll: ^uint64(0), pause: [2]int64{0, int64(lookPause)},
	}
}

// enter points regs at an executor whose code starts at code. The
// stack pointer stays the program's own, so that a signal frame, should one be
// built, lands where the program would have put it.
func (e execution) enter(regs Registers, count int) Registers {
	regs.Rip = uint64(e.code)
	regs.Rbx = uint64(e.calls)
	regs.R12 = uint64(count)
	regs.R13 = 0
	if e.store {
		regs.R13 = 1
	}
	regs.R14 = uint64(e.slots)
	regs.R15 = uint64(e.tracer)
	regs.Orig_rax = ^uint64(0) // not in a system call: nothing to restart
	regs.Eflags &^= flagDirection | flagTrap
	return regs
}

const (
	flagTrap      = 1 << 8
	flagDirection = 1 << 10
)

// ErrCompat says that a thread runs 32-bit code, in which no calls can be made.
var ErrCompat = errors.New("32-bit code")

// Runs64Bit reports whether the thread runs 64-bit code. Any thread can change
// between the two with a jump.
func (t *Thread) Runs64Bit() bool { return t.regs.Cs == userCS }

// Runs64Bit is [Thread.Runs64Bit] for a copy.
func (c *Context) Runs64Bit() bool { return c.Registers.Cs == userCS }

// userCS is __USER_CS (arch/x86/include/asm/segment.h).
const userCS = 0x33

// Registers are the general-purpose registers of a thread, as
// PTRACE_GETREGSET(NT_PRSTATUS) returns them (struct user_regs_struct,
// arch/x86/include/asm/user_64.h).
type Registers = unix.PtraceRegs

// syscallInstruction is what enters the kernel; restarting a system call means
// going back by its length.
var syscallInstruction = []byte{0x0f, 0x05}

// setCall makes regs those of a thread that is about to make a system call.
func setCall(regs *Registers, call *Call) {
	regs.Rax, regs.Orig_rax = uint64(call.Nr), ^uint64(0)
	regs.Rdi, regs.Rsi, regs.Rdx = uint64(call.Args[0]), uint64(call.Args[1]), uint64(call.Args[2])
	regs.R10, regs.R8, regs.R9 = uint64(call.Args[3]), uint64(call.Args[4]), uint64(call.Args[5])
}

// syscallResult is what the last system call returned.
func syscallResult(regs *Registers) uintptr { return uintptr(regs.Rax) }
