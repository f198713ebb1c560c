package task

import (
	"context"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// stagedActions maps skeletons to the []image.SignalAction that they got during pre-copy.
var stagedActions = kind.PerPrestage(kind.Zero[sync.Map])

// ClearHandlers is the clone3(2) flag that keeps a new skeleton from inheriting pre-staged handlers.
const ClearHandlers = unix.CLONE_CLEAR_SIGHAND

// prestageActions installs handlers. It leaves out ignored signals, which ClearHandlers
// does not reset, and the two signals that building a skeleton uses.
func prestageActions(ctx context.Context, p *kind.Prestaged, shell *parasite.Process, from *image.Process) error {
	actions := slices.DeleteFunc(slices.Clone(from.Actions), func(a image.SignalAction) bool {
		return a.Handler <= ignoringAction || a.Signal == int(unix.SIGCHLD) || a.Signal == int(unix.SIGTRAP)
	})
	if _, done := stagedActions(p).LoadOrStore(shell, actions); done {
		return nil
	}
	b := shell.First().Batch(ctx)
	for _, a := range actions {
		addAction(b, a)
	}
	return b.RunAll(ctx)
}

func restoreActions(r *kind.ProcessRestore) error {
	known, _ := stagedActions(r.Prestaged).Load(r.Shell)
	staged, _ := known.([]image.SignalAction)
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
