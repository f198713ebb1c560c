// Package pidspace keeps the process and thread IDs of a host away from those of migrating processes, which need the
// same IDs on every host.
//
// The kernel hands out IDs in ascending order from a counter, kernel.ns_last_pid, and starts again at the bottom when
// it reaches kernel.pid_max. Any value of the counter is valid, because the kernel skips IDs that are in use. The
// package works on the caller's PID namespace, and its functions may be called from any goroutine.
package pidspace
