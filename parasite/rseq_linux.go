package parasite

import (
	"encoding/binary"
	"errors"
	"unsafe"
)

// ErrVeiled says that a thread's restartable sequences are registered in memory that only it and the kernel reach (memfd_secret(2)).
var ErrVeiled = errors.New("its rseq area is not readable")

// Rseq is a thread's registration of a restartable sequence area (rseq(2)).
type Rseq struct {
	Address   uint64 // 0: not registered
	Size      uint32
	Signature uint32
	Flags     uint32
	_         uint32
}

// Rseq reads the thread's registration (Linux 5.13).
func (t *Thread) Rseq() (r Rseq, err error) {
	err = t.process.tracer.Do(func() error { return t.readRseq(&r) })
	return r, err
}

func (t *Thread) readRseq(r *Rseq) error {
	return ptrace(ptraceRseqConfiguration, t.tid, unsafe.Sizeof(*r), uintptr(unsafe.Pointer(r)))
}

// leaveSequence does to a thread that has just stopped what the kernel would when it goes on: within a restartable sequence it goes to the
// abort handler, and there is none any more (rseq_ip_fixup, kernel/rseq.c). Otherwise the kernel would judge by where our calls are
// made: it would forget a sequence that the thread is in, or run a handler of the program's in their place, without its seccomp filters.
func (t *Thread) leaveSequence() error {
	var r Rseq
	var pointer [8]byte
	const rseqCS = 8 // where that is in struct rseq
	if t.readRseq(&r) != nil || r.Address == 0 {
		return nil //nolint:nilerr // the kernel has no such thing
	}
	if t.veiled = t.process.ReadMemory(uintptr(r.Address+rseqCS), pointer[:]) != nil; t.veiled || pointer == [8]byte{} {
		return nil
	}
	var sequence [32]byte // struct rseq_cs: version, flags, start_ip, post_commit_offset, abort_ip
	var signature [4]byte
	word := binary.NativeEndian.Uint64
	if t.process.ReadMemory(uintptr(word(pointer[:])), sequence[:]) == nil && t.regs.PC()-word(sequence[8:]) < word(sequence[16:]) &&
		t.process.ReadMemory(uintptr(word(sequence[24:])-4), signature[:]) == nil && binary.NativeEndian.Uint32(signature[:]) == r.Signature {
		t.regs.SetPC(word(sequence[24:]))
		if err := t.writeRegisters(&t.regs); err != nil {
			return err
		}
	}
	t.veiled = t.process.WriteMemory(uintptr(r.Address+rseqCS), make([]byte, len(pointer))) != nil
	return nil
}
