package testenv

import (
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// IdleThread returns a thread of this process that no goroutine is locked to.
func IdleThread() int {
	tid := make(chan int)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		if id := unix.Gettid(); id != os.Getpid() {
			tid <- id
		} else {
			tid <- IdleThread()
		}
	}()
	return <-tid
}
