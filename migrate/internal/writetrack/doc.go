// Package writetrack reports which byte ranges of files are modified by system
// calls, from any process on the host.
//
// Two BPF programs run at the raw tracepoints sys_enter and sys_exit. The first
// resolves the descriptor of a modifying call to its inode; the second puts an
// event into a ring buffer once the modification is visible. A reader that takes
// the events first and reads the file second therefore misses no completed call,
// on any file system and with or without O_DIRECT.
//
// Three kinds of modification have no such completion, and [Changes] reports
// them separately: stores through a mapping, native AIO, and truncate(2), which
// has no descriptor. Calls that began before [Start] returned, io_uring, 32-bit
// processes and writers in the kernel are not seen.
//
// The programs never block or fail a call, and the kernel detaches them when the
// process exits. A Tracker is for one goroutine at a time.
package writetrack
