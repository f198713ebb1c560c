package faultpoint

import (
	"runtime"

	"golang.org/x/sys/unix"
)

func stop() {
	// To this very thread, so that it does not get any further.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	_ = unix.Tgkill(unix.Getpid(), unix.Gettid(), unix.SIGSTOP) // cannot fail
}
