package precopy

import (
	"encoding/binary"
	"errors"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
)

// Shared memory can change in three ways besides a store that a dirty tracker sees: through an untracked
// process or mapping of the tree ([Lives]), through a descriptor, or through another process that has opened
// or attached it. An accessWatch counts the last two. An object with a watch is compared only after such an event.
// Preflight refuses memory that an outsider has already. One that opens it later may map it, which ends the watch.
type accessWatch struct {
	fd     int // of inotify; 0 until the first object
	counts map[int]uint64
	opened map[int]bool
	lost   uint64 // overflows and failed reads, which end all watches
}

func newAccessWatch(fd int) accessWatch {
	return accessWatch{fd: fd, counts: make(map[int]uint64), opened: make(map[int]bool)}
}

const accessEvents = unix.IN_OPEN | unix.IN_MODIFY | unix.IN_CLOSE_WRITE

// add returns the watch of an object, or 0 if its changes may go unnoticed.
func (w *accessWatch) add(o *file.Object) int {
	var fs unix.Statfs_t
	if o.File == nil || o.HugePage != 0 || unix.Fstatfs(int(o.File.Fd()), &fs) != nil || fs.Type != unix.TMPFS_MAGIC {
		return 0
	}
	mappedOnly := o.Kind == image.ObjectSharedAnonymous || o.Kind == image.ObjectSegment
	if !mappedOnly && !reportsWrites() {
		return 0
	}
	if w.counts == nil {
		fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
		if err != nil {
			return 0
		}
		*w = newAccessWatch(fd)
	}
	path := kind.DescriptorPath(int(o.File.Fd()))
	watch, err := unix.InotifyAddWatch(w.fd, path, accessEvents)
	if err != nil {
		return 0
	}
	// An open must show.
	probe, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC|unix.O_NONBLOCK|unix.O_NOATIME, 0)
	if err != nil || unix.Close(probe) != nil {
		return 0
	}
	if _, holds := w.count(watch); holds || w.lost > 0 {
		return 0
	}
	delete(w.opened, watch)
	return watch
}

// count changes with each event of a watch. It no longer holds once the object may have been opened.
func (w *accessWatch) count(watch int) (n uint64, holds bool) {
	var buffer [4096]byte
	for {
		size, err := unix.Read(w.fd, buffer[:])
		if err != nil {
			if !errors.Is(err, unix.EAGAIN) {
				w.lost++
			}
			return w.counts[watch], w.lost == 0 && !w.opened[watch]
		}
		for events := buffer[:size]; len(events) >= unix.SizeofInotifyEvent; {
			if of := int(int32(binary.NativeEndian.Uint32(events))); of < 0 {
				w.lost++
			} else {
				w.counts[of]++
				w.opened[of] = w.opened[of] || binary.NativeEndian.Uint32(events[4:])&unix.IN_OPEN != 0
			}
			events = events[unix.SizeofInotifyEvent+int(binary.NativeEndian.Uint32(events[12:])):]
		}
	}
}

func (w *accessWatch) close() error {
	if w.counts == nil {
		return nil
	}
	w.counts = nil
	return unix.Close(w.fd)
}

// reportsWrites probes whether inotify reports a write to a memfd. Some kernels send no events for files that they open themselves.
var reportsWrites = sync.OnceValue(func() bool {
	memory, err := unix.MemfdCreate("pagurus-probe", unix.MFD_CLOEXEC)
	if err != nil {
		return false
	}
	defer unix.Close(memory)
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return false
	}
	w := newAccessWatch(fd)
	defer func() { go unix.Close(fd) }() // which waits for an SRCU grace period
	watch, err := unix.InotifyAddWatch(fd, kind.DescriptorPath(memory), unix.IN_MODIFY)
	if err != nil {
		return false
	}
	_, err = unix.Write(memory, []byte{0})
	n, holds := w.count(watch)
	return err == nil && n > 0 && holds
})

// attachments changes when a process attaches or detaches a System V segment. ok is false if the last one was not among pids.
func attachments(id int, pids []int) (stamp [4]int64, ok bool) {
	var s unix.SysvShmDesc
	if _, err := unix.SysvShmCtl(id, unix.IPC_STAT, &s); err != nil {
		return stamp, false
	}
	return [4]int64{s.Atime, s.Dtime, int64(s.Lpid), int64(s.Nattch)}, slices.Contains(pids, int(s.Lpid))
}
