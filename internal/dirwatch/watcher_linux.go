package dirwatch

import (
	"encoding/binary"
	"errors"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/fhs"
)

const (
	events = unix.IN_CREATE | unix.IN_DELETE | unix.IN_MOVE | unix.IN_MODIFY | unix.IN_ATTRIB | unix.IN_CLOSE_WRITE |
		unix.IN_MOVE_SELF | unix.IN_EXCL_UNLINK | unix.IN_ONLYDIR
	drainEvery = 20 * time.Millisecond
	maxPending = 1 << 18
)

// An Event names an entry of a watched directory, or the directory itself if Name is empty.
type Event struct {
	Watch int32
	Name  string
}

// A Watcher collects events. A nil Watcher watches nothing.
type Watcher struct {
	fd       int
	stop     chan struct{}
	draining sync.WaitGroup

	mu       sync.Mutex
	buf      [64 << 10]byte
	pending  map[Event]bool
	overflow bool
}

// New returns nil if inotify is unavailable.
func New() *Watcher {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil
	}
	w := &Watcher{fd: fd, stop: make(chan struct{}), pending: make(map[Event]bool)}
	w.draining.Go(func() {
		ticker := time.NewTicker(drainEvery)
		defer ticker.Stop()
		for {
			select {
			case <-w.stop:
				return
			case <-ticker.C:
				w.mu.Lock()
				w.drainLocked()
				w.mu.Unlock()
			}
		}
	})
	return w
}

// Add watches an open directory. It returns 0 if that fails, as it does at fs.inotify.max_user_watches.
func (w *Watcher) Add(dir int) int32 {
	if w == nil {
		return 0
	}
	watch, _ := unix.InotifyAddWatch(w.fd, "/proc/self/fd/"+strconv.Itoa(dir), events)
	return int32(max(watch, 0))
}

// Take returns the events since the last call. After an overflow, any entry may have changed.
func (w *Watcher) Take() (events map[Event]bool, overflow bool) {
	if w == nil {
		return nil, false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.drainLocked()
	events, overflow = w.pending, w.overflow
	w.pending, w.overflow = make(map[Event]bool), false
	return events, overflow
}

func (w *Watcher) drainLocked() {
	for {
		n, err := unix.Read(w.fd, w.buf[:])
		if err != nil {
			w.overflow = w.overflow || !errors.Is(err, unix.EAGAIN)
			return
		}
		for rest := w.buf[:n]; len(rest) > 0; { // struct inotify_event
			watch, mask := int32(binary.NativeEndian.Uint32(rest)), binary.NativeEndian.Uint32(rest[4:])
			end := unix.SizeofInotifyEvent + binary.NativeEndian.Uint32(rest[12:])
			name := unix.ByteSliceToString(rest[unix.SizeofInotifyEvent:end])
			rest = rest[end:]
			if mask&unix.IN_Q_OVERFLOW != 0 || len(w.pending) >= maxPending {
				w.overflow = true
			} else if !strings.HasPrefix(name, fhs.StagingPrefix) {
				w.pending[Event{watch, name}] = true
			}
		}
		if n < len(w.buf)/2 { // the queue was emptied
			return
		}
	}
}

// Close removes all watches. The kernel takes several milliseconds for that.
func (w *Watcher) Close() error {
	if w == nil {
		return nil
	}
	close(w.stop)
	w.draining.Wait()
	return unix.Close(w.fd)
}
