package anon

import (
	"cmp"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// PlainEpolls fills the epoll sets that need only epoll_ctl(2), with the calls that complete the descriptor table.
// restoreEpoll fills the others, which takes one process at a time and a round trip for each set.
var PlainEpolls = kind.Process{Name: "epoll sets", PartOf: image.SharesFiles, Restore: queuePlainEpolls}

// plainEpolls is shared by the processes of a restore.
type plainEpolls struct {
	once   sync.Once
	first  map[*image.File]kind.Place // the descriptor through which the source has read each set
	filled sync.Map                   // of *image.File
}

var plainEpollsOf = kind.PerRestore(kind.Zero[plainEpolls])

func queuePlainEpolls(r *kind.ProcessRestore) error {
	s := plainEpollsOf(r)
	s.once.Do(func() { s.first = firstEpollDescriptors(r.Image) })
	for _, d := range r.Process.Descriptors {
		f := &r.Image.Files[d.File]
		if f.Kind != image.FileEpoll || s.first[f] != (kind.Place{PID: r.Process.PID, FD: d.FD}) {
			continue
		}
		watches := pendingWatches(r, f)
		if slices.ContainsFunc(watches, func(w image.Watch) bool { return !isPlainWatch(r.Image, r.Process, w) }) {
			continue
		}
		for _, w := range watches {
			r.Queue().Add(registration(d.FD, w))
		}
		s.filled.Store(f, true)
	}
	return nil
}

func firstEpollDescriptors(m *image.Image) map[*image.File]kind.Place {
	first := make(map[*image.File]kind.Place)
	kind.EachFile(m, func(h kind.HeldFile) {
		if h.Kind == image.FileEpoll {
			first[h.File] = h.Place
		}
	})
	return first
}

// isPlainWatch reports an armed registration of a simple file that the process still has under the same number.
// The order of exclusive registrations decides which process is woken, so they are not made in parallel.
func isPlainWatch(m *image.Image, p *image.Process, w image.Watch) bool {
	at, open := slices.BinarySearchFunc(p.Descriptors, w.FD, func(d image.Descriptor, fd int) int { return cmp.Compare(d.FD, fd) })
	if !open || p.Descriptors[at].File != w.File || isSilent(w.Events) || w.Events&unix.EPOLLEXCLUSIVE != 0 {
		return false
	}
	switch m.Files[w.File].Kind {
	case image.FileTCP, image.FileUDP, image.FileSocket, image.FilePipe, image.FileEvent, image.FileSignal, image.FileTimer:
		return true
	}
	return false
}

// pendingWatches returns the registrations that a set still lacks.
func pendingWatches(r *kind.ProcessRestore, f *image.File) []image.Watch {
	if _, filled := plainEpollsOf(r).filled.Load(f); filled {
		return nil
	}
	if watches, staged := (*missingWatches(r))[f]; staged {
		return watches
	}
	return f.Epoll
}
