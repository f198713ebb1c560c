package anon

import (
	"context"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// StagedEvents creates eventfds during pre-copy. One whose counter changes is created again.
var StagedEvents = kind.Prestage{
	Prepare: stageAll(image.FileEvent, EventFile),
	Reconcile: func(r *kind.TreeRestore) error {
		s := kind.StagedFilesOf(r.Prestaged)
		for i := range r.Image.Files {
			if r.Image.Files[i].Kind == image.FileEvent && s.Candidate(r, i) != image.None {
				s.Adopt(r, i)
			}
		}
		return nil
	},
}

// StagedEpolls creates epoll sets during pre-copy, and registers the other pre-staged files in them.
var StagedEpolls = kind.Prestage{Prepare: stageAll(image.FileEpoll, EpollFile), InSkeleton: stageWatches, Reconcile: adoptEpolls}

// stageAll pre-stages a kind whose Open needs nothing but the file.
func stageAll(name image.FileKind, steps kind.File) func(context.Context, *kind.TreeRestore) error {
	return func(_ context.Context, r *kind.TreeRestore) error {
		s := kind.StagedFilesOf(r.Prestaged)
		for i := range s.Inventory.Files {
			if f := &s.Inventory.Files[i]; f.Kind == name && kind.CanStage(f) && !s.Full() {
				if fd, err := steps.Open(nil, f); err == nil {
					s.Add(i, fd)
				}
			}
		}
		return nil
	}
}

// stagedWatches maps the inventory's index of a set to the []image.Watch that were registered in it.
var stagedWatches = kind.PerPrestage(kind.Zero[sync.Map])

// missingWatches holds the registrations that adopted sets still lack.
var missingWatches = kind.PerRestore(func() *map[*image.File][]image.Watch { return &map[*image.File][]image.Watch{} })

func stageWatches(r *kind.ProcessRestore) error {
	s, process := kind.StagedFilesOf(r.Prestaged), r.Process
	for _, d := range process.Descriptors {
		own, staged := s.FD(d.File)
		if !staged || s.Inventory.Files[d.File].Kind != image.FileEpoll {
			continue
		}
		watches := slices.DeleteFunc(slices.Clone(s.Inventory.Files[d.File].Epoll), func(w image.Watch) bool {
			_, staged := s.FD(w.File)
			return !staged || w.FD < kind.FirstStagedFD || fileAt(process, w.FD) != w.File ||
				isSilent(w.Events) || w.Events&unix.EPOLLEXCLUSIVE != 0 || s.Inventory.Files[w.File].Kind == image.FileEpoll
		})
		if len(watches) == 0 {
			continue
		}
		if _, done := stagedWatches(r.Prestaged).LoadOrStore(d.File, watches); done {
			continue
		}
		set, err := kind.Give(r.Ctx, r.Shell, own)
		if err != nil {
			return err
		}
		script := r.Script()
		for _, w := range watches {
			script.Add(registration(int(set), w))
		}
		script.Call(unix.SYS_CLOSE, set)
		if err := script.Run(); err != nil {
			return err
		}
	}
	return nil
}

func adoptEpolls(r *kind.TreeRestore) error {
	s := kind.StagedFilesOf(r.Prestaged)
	for i := range r.Image.Files {
		f := &r.Image.Files[i]
		// Restoring a disabled one-shot registration consumes events, so it needs an empty set.
		if f.Kind != image.FileEpoll || slices.ContainsFunc(f.Epoll, func(w image.Watch) bool { return isSilent(w.Events) }) {
			continue
		}
		old := s.Candidate(r, i)
		if old == image.None {
			continue
		}
		known, _ := stagedWatches(r.Prestaged).Load(old)
		watches, _ := known.([]image.Watch)
		present := make(map[image.Watch]bool, len(watches))
		for _, w := range watches {
			if w.File = s.Adopted(w.File); w.File != image.None { // closing any other file removes its registration
				present[w] = true
			}
		}
		missing := slices.DeleteFunc(slices.Clone(f.Epoll), func(w image.Watch) bool { return present[w] })
		if len(missing)+len(present) == len(f.Epoll) { // none was removed or modified
			s.Adopt(r, i)
			(*missingWatches(r))[f] = missing
		}
	}
	return nil
}
