// Package lease detects write leases (fcntl(2), F_SETLEASE) without breaking them.
//
// Any open of a write-leased file, even with O_NONBLOCK, sends the holder a
// signal that kills it by default. Only O_PATH opens are exempt, so callers open
// with O_PATH, call [Check], and reopen the descriptor. The kernel has no atomic
// form of this: a lease taken between the last two steps is still broken.
//
// The functions may be called from any goroutine. The BPF programs stay loaded
// for the life of the process.
package lease
