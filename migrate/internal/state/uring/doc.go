// Package uring migrates io_uring instances.
//
// The source is only read. Once its disk requests have completed, a ring consists of two shared
// regions, its registrations and its pending polls, which [kstate.RingReader] finds in kernel memory.
// Any other pending request blocks the migration.
//
// The destination builds an equal ring:
//
//  1. Create it. A thread of the skeleton does so after it has its credentials, which an SQPOLL
//     thread inherits. Until then a placeholder occupies the descriptor. See lend.go for exceptions.
//  2. Advance the kernel's private counters, which programs mirror, by running no-op requests.
//  3. Restore the completions, the registrations and the polls, and then the submission queue.
//  4. Map it at its old addresses.
//
// Step 2 takes time in proportion to the requests that the ring has ever served. Unless the ring
// is bound to a thread, steps 1 and 2 therefore run during pre-copy, and the freeze adds the rest.
//
// Worker and SQPOLL threads have no state of their own and are not migrated; the kernel starts
// new ones. Package lifecycle calls this package, from one goroutine at a time.
package uring
