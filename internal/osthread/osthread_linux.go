// Package osthread runs functions that spoil their thread: by setns(2), unshare(2), chroot(2) or ptrace(2).
//
// To leave a goroutine locked is not enough for that. It may have got the process's first thread, which Go cannot end and
// parks for ever (mexit, runtime/proc.go), and which is the one that /proc/self and /proc/PID tell of.
package osthread

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// Go starts f on a thread that is not the process's first, runs nothing else, and ends when f returns.
func Go(f func()) {
	placed := make(chan struct{})
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() {
			Go(f) // which cannot get this thread meanwhile
			f = runtime.UnlockOSThread
		}
		close(placed)
		f()
	}()
	<-placed
}

// Do is [Go], and waits for f's result.
func Do(f func() error) error {
	result := make(chan error, 1)
	Go(func() { result <- f() })
	return <-result
}
