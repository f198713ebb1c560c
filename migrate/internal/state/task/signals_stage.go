package task

import (
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// ClearHandlers is the clone3(2) flag that keeps a new skeleton from inheriting pre-staged handlers.
const ClearHandlers = unix.CLONE_CLEAR_SIGHAND

// stagedActions leaves out ignored signals, which ClearHandlers does not reset, and the two
// signals that building a skeleton uses. from may be nil.
func stagedActions(from *image.Process) []image.SignalAction {
	if from == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(from.Actions), func(a image.SignalAction) bool {
		return a.Handler <= ignoringAction || a.Signal == int(unix.SIGCHLD) || a.Signal == int(unix.SIGTRAP)
	})
}

func prestageActions(r *kind.ProcessRestore) error {
	for _, a := range stagedActions(r.Process) {
		r.Queue().Add(func(b *parasite.Batch) { addAction(b, a) })
	}
	return nil
}

func restoreActions(r *kind.ProcessRestore) error {
	staged := stagedActions(r.Prestaged.Skeletons[r.Shell])
	r.Queue().Add(func(b *parasite.Batch) { setAction(b, unix.SIGCHLD, defaultAction) }) // see IgnoreChildren
	for _, a := range staged {
		if !slices.Contains(r.Process.Actions, a) {
			r.Queue().Add(func(b *parasite.Batch) { setAction(b, unix.Signal(a.Signal), defaultAction) })
		}
	}
	for _, a := range r.Process.Actions {
		if r.Shares() || !slices.Contains(staged, a) {
			r.Queue().Add(func(b *parasite.Batch) { addAction(b, a) })
		}
	}
	return nil
}

func addAction(b *parasite.Batch, a image.SignalAction) {
	b.Call(unix.SYS_RT_SIGACTION, uintptr(a.Signal), parasite.Struct(b, new(actionABI(&a))), 0, sigsetBytes)
}
