package parasite

import (
	"context"
	"os"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// wakeSignal ends a tracer's blocking wait. The Go runtime catches real-time signals and drops those that nobody asked for.
	wakeSignal = unix.Signal(63)
	saRestart  = 0x10000000 // SA_RESTART (include/uapi/asm-generic/signal-defs.h)
)

// canInterruptWaits makes wakeSignal interrupt system calls, and reports whether it does.
var canInterruptWaits = sync.OnceValue(func() bool {
	const ignore = 1 // SIG_IGN
	var action sigactionABI
	_, _, errno := unix.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(wakeSignal), 0, uintptr(unsafe.Pointer(&action)), sigSetBytes, 0, 0)
	if errno != 0 || action.handler <= ignore {
		return false
	}
	action.flags &^= saRestart
	_, _, errno = unix.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(wakeSignal), uintptr(unsafe.Pointer(&action)), 0, sigSetBytes, 0, 0)
	return errno == 0
})

// unblockWakeSignal lets the calling thread receive wakeSignal, whatever mask the program inherited.
func unblockWakeSignal() {
	set := unix.Sigset_t{Val: [16]uint64{1 << (wakeSignal - 1)}}
	_ = unix.PthreadSigmask(unix.SIG_UNBLOCK, &set, nil) // the arguments are valid
}

// interruptAfter interrupts the calling thread's system calls once ctx has ended, until stop is called.
// The signal is repeated, because it may arrive just before a call begins.
func interruptAfter(ctx context.Context) (stop func()) {
	tid, stopped, finished := unix.Gettid(), make(chan struct{}), make(chan struct{})
	cancel := context.AfterFunc(ctx, func() {
		defer close(finished)
		for {
			select {
			case <-stopped:
				return
			case <-time.After(time.Millisecond):
				_ = unix.Tgkill(os.Getpid(), tid, wakeSignal) // the thread exists until stop returns
			}
		}
	})
	return func() {
		if !cancel() {
			close(stopped)
			<-finished
		}
	}
}
