package parasite

import (
	"errors"
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"
)

// TID is the thread's id as the caller sees it.
func (t *Thread) TID() int { return t.tid }

// JobStopped reports that the thread was stopped by a signal (SIGSTOP,
// SIGTSTP, ...) before it was stopped here. It stops again after Detach.
func (t *Thread) JobStopped() bool { return t.stopSignal != 0 }

// StopSignal is the signal that has stopped the thread, or 0 unless [Thread.JobStopped].
func (t *Thread) StopSignal() unix.Signal { return t.stopSignal }

// groupStop returns the signal of a PTRACE_EVENT_STOP that reports a group stop, or 0.
func (s stop) groupStop() unix.Signal {
	if signal := s.status.StopSignal(); signal != unix.SIGTRAP {
		return signal
	}
	return 0
}

// Registers are what the thread resumes with. If it sleeps in a system call
// they say so: see [Interrupted].
func (t *Thread) Registers() Registers { return t.regs }

// SetRegisters changes what the thread resumes with.
func (t *Thread) SetRegisters(regs Registers) error {
	return t.process.tracer.Do(func() error {
		t.regs = regs
		return t.writeRegisters(&regs)
	})
}

func (t *Thread) readRegisters() error {
	return t.regset(unix.PTRACE_GETREGSET, ntPrStatus, bytesOf(&t.regs), nil)
}

func (t *Thread) writeRegisters(regs *Registers) error {
	return t.regset(unix.PTRACE_SETREGSET, ntPrStatus, bytesOf(regs), nil)
}

func (t *Thread) hasRegset(note uintptr) (bool, error) {
	var n int
	err := t.process.tracer.Do(func() error {
		return t.regset(unix.PTRACE_GETREGSET, note, make([]byte, 8<<10+64), &n)
	})
	switch {
	case errors.Is(err, unix.ENODEV), errors.Is(err, unix.EINVAL), errors.Is(err, unix.EIO), errors.Is(err, unix.ENXIO):
		return false, nil // nothing there, or unknown to this kernel
	case err != nil:
		return false, err
	}
	return n > 0, nil
}

// regset reads or writes one register set; size, if not nil, becomes how many
// bytes the kernel moved.
func (t *Thread) regset(request int, note uintptr, buf []byte, size *int) error {
	iov := unix.Iovec{Base: unsafe.SliceData(buf), Len: uint64(len(buf))}
	if err := ptrace(request, t.tid, note, uintptr(unsafe.Pointer(&iov))); err != nil {
		return err
	}
	if size != nil {
		*size = int(iov.Len)
	}
	return nil
}

// SignalMask is the set of blocked signals, bit n-1 for signal n. Of a thread
// that sleeps in a call with a mask of its own (ppoll, sigsuspend, ...) it is
// the mask that holds after the call.
func (t *Thread) SignalMask() (uint64, error) {
	var mask uint64
	err := t.process.tracer.Do(func() error {
		return ptrace(ptraceSigMask, t.tid, sigSetBytes, uintptr(unsafe.Pointer(&mask)))
	})
	return mask, err
}

// SetSignalMask sets the blocked signals.
func (t *Thread) SetSignalMask(mask uint64) error {
	if t.parked != nil && t.parked.mask == mask {
		return nil
	}
	return t.process.tracer.Do(func() error {
		err := ptrace(ptraceSetSigMask, t.tid, sigSetBytes, uintptr(unsafe.Pointer(&mask)))
		if err == nil && t.parked != nil {
			t.parked.mask = mask
		}
		return err
	})
}

// PendingSignals are the signals queued for the thread or, if shared, for the
// whole process, in their order. They stay queued.
func (t *Thread) PendingSignals(shared bool) ([]SigInfo, error) {
	// struct ptrace_peeksiginfo_args (include/uapi/linux/ptrace.h).
	var args struct {
		off   uint64
		flags uint32
		nr    int32
	}
	if shared {
		args.flags = peekSigInfoShared
	}
	var all []SigInfo
	err := t.process.tracer.Do(func() error {
		var some [32]SigInfo
		for {
			args.off, args.nr = uint64(len(all)), int32(len(some))
			n, err := ptraceCount(ptracePeekSigInfo, t.tid, uintptr(unsafe.Pointer(&args)), uintptr(unsafe.Pointer(&some)))
			if err != nil {
				return fmt.Errorf("reading pending signals: %w", err)
			}
			all = append(all, some[:n]...)
			if n == 0 { // a signal to this thread cuts an answer short (ptrace_peek_siginfo, kernel/ptrace.c)
				return nil
			}
		}
	})
	return all, err
}

// UserDispatch is a thread's syscall user dispatch
// (Documentation/admin-guide/syscall-user-dispatch.rst).
type UserDispatch struct {
	Mode     uint64 // 0: off
	Selector uint64
	Offset   uint64
	Len      uint64
}

// UserDispatch reads the thread's setting (Linux 6.4; off on older kernels,
// where it cannot be read).
func (t *Thread) UserDispatch() (UserDispatch, error) {
	d, err := t.userDispatch()
	if errors.Is(err, unix.EIO) || errors.Is(err, unix.EINVAL) {
		return UserDispatch{}, nil
	}
	return d, err
}

// ReadsUserDispatch reports whether UserDispatch can read the setting on this kernel.
func (t *Thread) ReadsUserDispatch() bool {
	_, err := t.userDispatch()
	return err == nil
}

func (t *Thread) userDispatch() (d UserDispatch, err error) {
	err = t.process.tracer.Do(func() error {
		return ptrace(ptraceSyscallUserDispatch, t.tid, unsafe.Sizeof(d), uintptr(unsafe.Pointer(&d)))
	})
	return d, err
}

// ErrDispatch says that a thread has its system calls handled by itself at present, as emulators do.
var ErrDispatch = errors.New("syscall user dispatch is active")

// CanCall is why no system call can be made in the thread at present, or nil.
func (t *Thread) CanCall() error {
	if !t.Runs64Bit() {
		return fmt.Errorf("thread %d: %w", t.tid, ErrCompat)
	}
	if t.veiled {
		return fmt.Errorf("thread %d: %w", t.tid, ErrVeiled)
	}
	d, err := t.UserDispatch()
	if err != nil || d.Mode == 0 {
		return err
	}
	// The kernel makes the calls itself while there is a 0. A call of ours would end the program otherwise.
	selector := make([]byte, 1)
	if d.Selector == 0 || t.process.ReadMemory(uintptr(d.Selector), selector) != nil || selector[0] != 0 {
		return fmt.Errorf("thread %d: %w", t.tid, ErrDispatch)
	}
	return nil
}

// SeccompFilter is the program of the thread's index-th filter, the oldest
// first, and the flags it was installed with. It ends with ErrNoFilter.
func (t *Thread) SeccompFilter(index int) ([]unix.SockFilter, uint64, error) {
	var program []unix.SockFilter
	// struct seccomp_metadata (include/uapi/linux/ptrace.h).
	metadata := struct{ offset, flags uint64 }{offset: uint64(index)}
	err := t.process.tracer.Do(func() error {
		n, err := ptraceCount(ptraceSeccompFilter, t.tid, uintptr(index), 0)
		if err != nil {
			return err
		}
		program = make([]unix.SockFilter, n)
		if n > 0 {
			if _, err := ptraceCount(ptraceSeccompFilter, t.tid, uintptr(index), uintptr(unsafe.Pointer(&program[0]))); err != nil {
				return err
			}
		}
		_, err = ptraceCount(ptraceSeccompMetadata, t.tid, unsafe.Sizeof(metadata), uintptr(unsafe.Pointer(&metadata)))
		return err
	})
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EINVAL) {
		return nil, 0, ErrNoFilter
	}
	return program, metadata.flags, err
}

// filtered reports whether a seccomp filter judges the thread's system calls, or
// that this cannot be told.
func (t *Thread) filtered() bool {
	_, err := ptraceCount(ptraceSeccompFilter, t.tid, 0, 0)
	return !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENOENT)
}

// ErrNoFilter says that a thread has fewer seccomp filters than asked for.
var ErrNoFilter = errors.New("no such seccomp filter")
