package parasite

import (
	"encoding/binary"
	"io"

	"golang.org/x/sys/unix"
)

// A Context is where a stopped or frozen thread will resume. It is a copy: its methods do not change the thread.
type Context struct {
	Registers Registers
	Call      Interrupted
}

// NewContext finds the system call that a thread was interrupted in. One that would return EINTR for the
// mere stop is made to behave like those that do not: it restarts, unless a signal handler runs first.
func NewContext(regs Registers, memory io.ReaderAt) Context {
	c := Context{Registers: regs, Call: Interrupted{Nr: -1}}
	c.undoRewind(memory)
	r := &c.Registers
	nr, result := int(int64(r.Orig_rax)), int64(r.Rax)
	if nr < 0 || result >= 0 || result < -int64(RestartRemainder) {
		return c
	}
	code := unix.Errno(-result)
	switch code {
	case RestartSys, RestartNoIntr, RestartNoHand, RestartRemainder:
	case unix.EINTR:
		if !returnsEINTRAfterStop[nr] {
			return c
		}
		code = RestartNoHand
		r.Rax = -uint64(code)
	default:
		return c
	}
	c.Call = Interrupted{Nr: nr, Args: [6]uint64{r.Rdi, r.Rsi, r.Rdx, r.R10, r.R8, r.R9}, Restart: code}
	return c
}

// undoRewind handles a thread that stopped after the kernel had rewound it to
// call restart_syscall(2), but before it executed the instruction. Such a thread
// looks like running code, yet depends on this kernel's restart block. It gets
// the equivalent registers of a thread that was interrupted inside the call.
func (c *Context) undoRewind(memory io.ReaderAt) {
	r := &c.Registers
	if r.Rax != unix.SYS_RESTART_SYSCALL || !c.Runs64Bit() {
		return
	}
	next := make([]byte, len(syscallInstruction))
	if !readAt(memory, r.Rip, next) || string(next) != string(syscallInstruction) {
		return
	}
	code := RestartRemainder
	r.Rip += uint64(len(next))
	r.Orig_rax, r.Rax = unix.SYS_RESTART_SYSCALL, -uint64(code)
}

// rseqCS is where struct rseq has its pointer to the current sequence.
const rseqCS = 8

// AbortSequence does what the kernel would when the thread goes on: inside a restartable sequence, it continues at
// the abort handler (rseq_ip_fixup, kernel/rseq.c). It reports whether the thread's rseq area points to a sequence,
// and fails with [ErrVeiled] if the area cannot be read.
func (c *Context) AbortSequence(r Rseq, memory io.ReaderAt) (points bool, err error) {
	var pointer [8]byte
	switch {
	case r.Address == 0:
		return false, nil
	case !readAt(memory, r.Address+rseqCS, pointer[:]):
		return false, ErrVeiled
	case pointer == [8]byte{}:
		return false, nil
	}
	var sequence [32]byte // struct rseq_cs: version, flags, start_ip, post_commit_offset, abort_ip
	var signature [4]byte
	word := binary.NativeEndian.Uint64
	if readAt(memory, word(pointer[:]), sequence[:]) && c.Registers.PC()-word(sequence[8:]) < word(sequence[16:]) &&
		readAt(memory, word(sequence[24:])-4, signature[:]) && binary.NativeEndian.Uint32(signature[:]) == r.Signature {
		c.Registers.SetPC(word(sequence[24:]))
	}
	return true, nil
}

func readAt(memory io.ReaderAt, addr uint64, buf []byte) bool {
	_, err := memory.ReadAt(buf, int64(addr))
	return err == nil
}
