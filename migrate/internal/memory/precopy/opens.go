package precopy

import (
	"encoding/binary"
	"errors"
	"os"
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
type accessWatch struct {
	fd     int // of inotify; 0 until the first object
	counts map[int]uint64
	lost   uint64 // overflows and failed reads, which count for all objects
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
		w.fd, w.counts = fd, make(map[int]uint64)
	}
	path := kind.DescriptorPath(int(o.File.Fd()))
	watch, err := unix.InotifyAddWatch(w.fd, path, accessEvents)
	if err != nil || mappedOnly && openForWriting(o.File) {
		return 0
	}
	// An open must show.
	before := w.count(watch)
	probe, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC|unix.O_NONBLOCK|unix.O_NOATIME, 0)
	if err != nil || unix.Close(probe) != nil || w.count(watch) == before {
		return 0
	}
	return watch
}

// openForWriting reports whether a process may have opened a file for writing already. The kernel refuses a read lease then.
func openForWriting(f *os.File) bool {
	if _, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_RDLCK); err != nil {
		return true
	}
	_, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_UNLCK)
	return err != nil
}

// count changes with each event of a watch.
func (w *accessWatch) count(watch int) uint64 {
	var buffer [4096]byte
	for {
		n, err := unix.Read(w.fd, buffer[:])
		if err != nil {
			if !errors.Is(err, unix.EAGAIN) {
				w.lost++
			}
			return w.counts[watch] + w.lost
		}
		for events := buffer[:n]; len(events) >= unix.SizeofInotifyEvent; {
			if of := int(int32(binary.NativeEndian.Uint32(events))); of < 0 {
				w.lost++
			} else {
				w.counts[of]++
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
	w := accessWatch{fd: fd, counts: make(map[int]uint64)}
	defer func() { go unix.Close(fd) }() // which waits for an SRCU grace period
	watch, err := unix.InotifyAddWatch(fd, kind.DescriptorPath(memory), unix.IN_MODIFY)
	if err != nil {
		return false
	}
	_, err = unix.Write(memory, []byte{0})
	return err == nil && w.count(watch) > 0 && w.lost == 0
})

// attachments changes when a process attaches or detaches a System V segment. ok is false if the last one was not among pids.
func attachments(id int, pids []int) (stamp [4]int64, ok bool) {
	var s unix.SysvShmDesc
	if _, err := unix.SysvShmCtl(id, unix.IPC_STAT, &s); err != nil {
		return stamp, false
	}
	return [4]int64{s.Atime, s.Dtime, int64(s.Lpid), int64(s.Nattch)}, slices.Contains(pids, int(s.Lpid))
}
