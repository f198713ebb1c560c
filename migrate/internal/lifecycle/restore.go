package lifecycle

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/afunix"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/migrate/internal/state/stdio"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
	"github.com/pagurus-project/pagurus/migrate/rights"
	"github.com/pagurus-project/pagurus/parasite"
)

// RestoreOptions is what the destination has prepared for a restore. Fields that
// [kind.TreeRestore] also has are described there.
type RestoreOptions struct {
	Names       []afunix.Name // of the image's Arrival; updated in place
	Objects     []*os.File
	Terminals   stdio.Terminals
	Stage       *stage.Stage // nil if no files are carried
	Namer       stage.Namer
	Prestaged   *kind.Prestaged
	Namespace   kind.Namespace
	Seen        *kind.Seen
	Rights      *rights.Limit
	Entrance    kind.Entrance
	NoteQueue   func(name string) error
	Consent     migrate.Consent
	Threads     *kstate.ThreadReader
	AwaitMemory func() error
}

// NewRestore prepares to restore an image. The caller must close the result.
func NewRestore(m *image.Image, o RestoreOptions) *kind.TreeRestore {
	r := kind.NewTreeRestore(m)
	r.Objects, r.Prestaged, r.Namespace, r.Seen = o.Objects, cmp.Or(o.Prestaged, r.Prestaged), o.Namespace, o.Seen
	r.Rights, r.Entrance, r.NoteQueue, r.Consent = o.Rights, o.Entrance, o.NoteQueue, o.Consent
	r.Threads, r.AwaitMemory = o.Threads, o.AwaitMemory
	r.Open = func(index image.Index) (int, error) {
		err := openFile(r, index)
		return r.Files[index], err
	}
	*stage.StagedOf(r) = stage.StagedState{Stage: o.Stage, Namer: o.Namer}
	stdio.UseTerminals(r, o.Terminals)
	afunix.UseNames(r, o.Names)
	return r
}

// Restore rebuilds all processes in their shells, which are stopped and have all
// threads of the processes, with all signals blocked. When it returns, what is
// left is to strip the shells, to call PutThreads and to detach.
func Restore(ctx context.Context, r *kind.TreeRestore, shells []*parasite.Process) error {
	return restore(ctx, r, shells, make([]kind.Finished, len(shells)), restoreKinds)
}

// Complete is Restore, after which it is only left to detach and to call [kind.TreeRestore.AwaitSleeps].
// finished has the finished threads of each shell.
func Complete(ctx context.Context, r *kind.TreeRestore, shells []*parasite.Process, finished []kind.Finished) error {
	r.EndsSleeps = true
	return restore(ctx, r, shells, finished, completeKinds)
}

// Without a kind that restores in turn, each process runs through all of these at its own pace.
var (
	restoreKinds = append(slices.Clone(processKinds),
		kind.Process{
			// Processes that share memory also wait here until none has privileges: see task.Finish.
			Name: "in-flight connections", RestoresInTurn: true,
			Needed: func(m *image.Image, _ *image.Process) bool { return kind.HasPassed(m) },
			Restore: func(r *kind.ProcessRestore) error {
				if r != r.Processes[0] {
					return nil
				}
				return netsock.FindPassedConnections(r.TreeRestore)
			},
		},
		kind.Process{Name: "threads", Restore: task.Finish})
	completeKinds = append(slices.Clone(restoreKinds),
		kind.Process{Name: "shared scratch memory", RestoresInTurn: true, Needed: func(*image.Image, *image.Process) bool { return false }},
		kind.Process{Name: "the address space", Restore: task.Strip},
		kind.Process{Name: "registers", Restore: putThreads})
)

func restore(ctx context.Context, r *kind.TreeRestore, shells []*parasite.Process, finished []kind.Finished, kinds []kind.Process) error {
	for i, shell := range shells {
		r.Processes = append(r.Processes, &kind.ProcessRestore{
			TreeRestore: r, Ctx: ctx, Shell: shell, Process: &r.Image.Processes[i], Finished: finished[i],
			Waiting: make(map[int]bool), TimedOut: make(map[int]int64),
		})
	}
	if err := shells[0].Tracer().Do(func() error { return restoreTree(r) }); err != nil {
		return err
	}
	if r.AwaitMemory != nil {
		if err := r.AwaitMemory(); err != nil {
			return err
		}
	}
	return r.RestoreProcesses(kinds, shells)
}

// PutThreads gives all threads of a shell their vector state, registers and
// signal masks. Nothing can be called in it after that. It may be called for several at a time.
func PutThreads(r *kind.TreeRestore, index int) error { return putThreads(r.Processes[index]) }

func putThreads(p *kind.ProcessRestore) error {
	for i := range p.Process.Threads {
		t := &p.Process.Threads[i]
		if err := putThread(p, t, p.Shell.Thread(t.TID)); err != nil {
			return fmt.Errorf("thread %d: %w", t.TID, err)
		}
	}
	return nil
}

func putThread(r *kind.ProcessRestore, t *image.Thread, thread *parasite.Thread) error {
	if err := task.RestoreXState(r, t, thread); err != nil {
		return err
	}
	regs, err := task.RegistersOf(t.Registers)
	if err != nil {
		return err
	}
	if result, ok := r.TimedOut[t.TID]; ok {
		task.EndCall(&regs, result)
	} else if t.Call != nil && t.Call.Restart == int(parasite.RestartRemainder) && !r.Waiting[t.TID] {
		// What the kernel at the source remembered of the call is gone: it is made
		// once more from its beginning.
		task.RestartCall(&regs)
	}
	netsock.FinishConnect(r, t, &regs)
	if err := thread.SetRegisters(regs); err != nil {
		return err
	}
	if t.Scheduling.Policy == unix.SCHED_DEADLINE {
		if err := task.SetPolicy(t); err != nil {
			return fmt.Errorf("reserving CPU time (SCHED_DEADLINE): %w", err)
		}
	}
	return thread.SetSignalMask(t.SignalMask)
}

func restoreTree(r *kind.TreeRestore) error {
	for _, k := range treeKinds {
		if k.Restore == nil {
			continue
		}
		if err := k.Restore(r); err != nil {
			return err
		}
	}
	return nil
}

// descriptorStep labels the errors of a step that creates descriptors.
func descriptorStep(step func(*kind.TreeRestore) error) func(*kind.TreeRestore) error {
	return func(r *kind.TreeRestore) error {
		if err := step(r); err != nil {
			return fmt.Errorf("restoring descriptors: %w", err)
		}
		return nil
	}
}
