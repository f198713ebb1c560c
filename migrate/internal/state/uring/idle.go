package uring

import (
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
)

// isIdle reports a ring that does nothing until its next system call. libuv's is one: it only batches epoll_ctl.
func isIdle(s *kstate.RingState) bool { return s.InFlight == 0 && s.Flags&setupSQPoll == 0 }

// IsIdle reports whether a ring that a stopped process has open is known to be idle.
func IsIdle(d *kind.TreeDump, pid int, inode uint64) bool {
	fd, ok := duplicateRing(sourceOf(d).places, pid, inode)
	if !ok {
		return false
	}
	defer unix.Close(fd)
	s, err := d.Readers.Rings.Read(fd)
	return err == nil && isIdle(s)
}

// AllIdle is IsIdle for the rings that the process had mapped when its mappings were last read.
func AllIdle(d *kind.TreeDump, pid int) bool {
	var idle []uint64
	for _, v := range mm.RingMappings(d, pid) {
		if !slices.Contains(idle, v.Inode) && !IsIdle(d, pid, v.Inode) {
			return false
		}
		idle = append(idle, v.Inode)
	}
	return true
}
