// Package tracee holds the source's handles to the processes of a migrating tree:
// pidfds, memory, the ptrace attachment and the dirty tracker. It detects that a
// process has exited or executed another program, even if its PID is reused.
//
// The caller freezes the cgroup before a stop and journals every change first.
// Methods that change a Process must not run concurrently with any other.
package tracee
