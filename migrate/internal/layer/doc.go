// Package layer copies directories that a manager creates anew for each start of a workload: a container's
// writable layer, a small tmpfs, a unit's private directories.
//
// Unlike package mirror it writes in place, because nothing at the destination uses these directories yet and an
// abort deletes them. Each round, the [Sender] compares the status of every entry with the previous round and sends
// the changed ones whole. A directory is sent with the names in it, and the [Receiver] deletes all others, which
// also covers the whiteouts and opaque directories of an overlay. Of an overlay only the upper directory is
// walked, but all content and metadata is read and written through the mount.
//
// Neither side follows a symbolic link or crosses a mount point. Each is for one goroutine at a time.
package layer
