// Package writetrack reports which byte ranges of files are modified by system
// calls, from any process on the host, and when a process tree makes a call
// whose effect it cannot tell.
//
// Two BPF programs run at the raw tracepoints sys_enter and sys_exit. The first
// resolves the descriptor of a modifying call to its inode; the second puts an
// event into a ring buffer once the modification is visible. A reader that takes
// the events first and reads the file second therefore misses no completed call,
// with or without O_DIRECT.
//
// Every call of the tree, which is identified by its cgroups, falls into one class:
//
//	call                                      reported in Changes as
//	write, splice, fallocate, O_TRUNC, ...    Written
//	io_submit                                 Submitted
//	truncate(2), which has no descriptor      Truncated
//	mmap                                      Mapped, Addresses
//	mprotect, mremap, MADV_REMOVE, ...        Altered
//	link, inode flags                         Unnotified
//	an unknown ioctl                          Devices
//	new rings, mounts, loop devices, ...      Untraced
//	io_uring requests but harmlessRequests    Untraced, by a third program
//	32-bit calls; calls after lastReviewed    LostMappings
//	any other                                 nothing: it modifies no file, or inotify reports it
//
// Of other processes, only the first four classes and ioctls on watched files are
// reported. Calls that began before [Start] returned are not seen.
//
// The programs never block or fail a call, and the kernel detaches them when the
// process exits. A Tracker is for one goroutine at a time.
package writetrack
