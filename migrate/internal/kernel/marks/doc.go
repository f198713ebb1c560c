// Package marks counts the system calls by which processes may have changed their kernel state.
//
// A BPF program on the sys_exit tracepoint looks each call of a watched process up in a reviewed
// list (calls_amd64.go). A call that is not on the list marks everything. The program runs when a
// call returns, so a count that was read before some state covers every later change of that state,
// also by a call that had already begun. A frozen thread has no call left to count. If the kernel skips a
// run of the program, everything is marked.
//
// While a [Watcher] is open, every system call on the host runs the program.
package marks
