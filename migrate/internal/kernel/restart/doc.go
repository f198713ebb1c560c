// Package restart identifies the system call behind restart_syscall(2).
//
// After a stop, the kernel continues poll, futex, nanosleep and clock_nanosleep
// through restart_syscall. The registers keep the arguments but lose the call's
// number, and on another host restart_syscall fails with EINTR. The kernel
// function in which the thread sleeps reveals the original call.
//
// The package only reads /proc and may be used from any goroutine.
package restart
