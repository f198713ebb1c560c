// Package kstate reads process state from the kernel's memory with BPF: state
// that /proc does not show (sleep deadlines, terminal queues, IPC waiters,
// pending events) or shows too slowly for the freeze (descriptors, mapping flags).
// A [Snapshot] has a process's registers and the evidence that its settings are unchanged.
//
// It never writes to the kernel and never stops a process. Creating a reader loads
// a BPF program, so readers are created once per host, not per migration.
package kstate
