package parasite

import (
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
	err := ptrace(ptraceRseqConfiguration, t.tid, unsafe.Sizeof(*r), uintptr(unsafe.Pointer(r)))
	if r.Address == 0 {
		*r = Rseq{} // Linux 6.1 reports a size even without a registration
	}
	return err
}

// leaveSequence does to a thread that has just stopped what the kernel would when it goes on: within a restartable sequence it goes to the
// abort handler, and there is none any more (rseq_ip_fixup, kernel/rseq.c). Otherwise the kernel would judge by where our calls are
// made: it would forget a sequence that the thread is in, or run a handler of the program's in their place, without its seccomp filters.
func (t *Thread) leaveSequence() error {
	var r Rseq
	if t.readRseq(&r) != nil {
		return nil //nolint:nilerr // the kernel has no such thing
	}
	c := t.Context()
	points, err := c.AbortSequence(r, t.process.memory)
	if t.veiled = err != nil; !points {
		return nil
	}
	if err := t.use(c); err != nil {
		return err
	}
	t.veiled = t.process.WriteMemory(uintptr(r.Address+rseqCS), make([]byte, 8)) != nil
	return nil
}
