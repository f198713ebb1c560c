package source

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/state/afunix"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ipc"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
)

// forwardTimeout is how long the sending of late signals may take.
const forwardTimeout = 5 * time.Second

// Dispose ends the frozen copy after the destination has reported that the
// process runs there. Signals that reached the copy after its image was taken
// are forwarded first. The copy is killed where it stands and runs no
// instruction any more. lost tells people of signals that are not known to have
// arrived. Called again it returns the same, and after an error it goes on with what is left to do.
func (m *Migration) Dispose(ctx context.Context) (lost string, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	err = m.dispose(ctx)
	return lostSignals(m.plan), err
}

func (m *Migration) dispose(ctx context.Context) error {
	if m.phase == phaseOver {
		return nil
	}
	if !m.recovered && !m.promised {
		return errors.New("cannot remove the source process: it was not promised to the destination")
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	m.network.EndOrphans() // while the resets of that are dropped for certain
	if err := m.workload.forwardHeld(ctx); err != nil {
		return err
	}
	if err := m.network.ForwardStaying(ctx); err != nil { // to be tried again
		return fmt.Errorf("removing the source process: %w", err)
	}
	if m.phase < phaseKilling {
		_ = m.tree.seizeAll(ctx) // a process that was killed is left out below
	}
	errs := []error{m.signals.forwardSignals(ctx)}
	whole := m.phase < phaseKilling && len(m.processes) == len(m.plan.Processes) && !slices.ContainsFunc(m.processes, (*tracee.Process).Exited)
	if whole { // as long as the sockets are open no other file is taken for theirs
		errs = append(errs, afunix.RemoveSocketFiles(m.plan.SocketFiles))
	}
	errs = append(errs, m.plan.IPC.Remove()) // before the end of the copy undoes anything in them
	m.phase = phaseKilling
	m.withdrawMemory()
	m.network.RefuseWaiting(m.recovered)
	if !m.plan.Checkpoint { // nobody goes on with them otherwise
		m.network.Silence()
		errs = append(errs, task.DisownMutexes(slices.DeleteFunc(slices.Clone(m.processes), (*tracee.Process).Exited).PIDs()))
	}
	if err := m.workload.retire(ctx); err != nil {
		return errors.Join(append(errs, err)...)
	}
	stays := cmp.Or(m.tree.keptInit(ctx), m.tree.standIn())
	for _, p := range m.processes {
		if p == stays {
			continue
		}
		if err := p.Kill(); err != nil {
			return errors.Join(append(errs, fmt.Errorf("killing process %d: %w", p.PID, err))...)
		}
	}
	if err := m.tree.killOthers(stays); err != nil { // nothing of the tree must run on here, even if the plan did not know it
		return errors.Join(append(errs, err)...)
	}
	order := slices.Clone(m.processes)
	if m.isContainer() { // its init cannot exit while a tracer holds another process of the namespace
		slices.Reverse(order)
	}
	for _, p := range order {
		if p == stays {
			errs = append(errs, m.tree.vacate(ctx, p))
			continue
		}
		errs = append(errs, p.Release(), p.AwaitExit(ctx))
	}
	if !whole {
		errs = append(errs, afunix.RemoveDeadSocketFiles(m.plan.SocketFiles))
	}
	errs = append(errs, ipc.RemoveSegments(m.plan.Segments), file.RemovePosixMemory(m.plan.PosixMemory))
	errs = append(errs, m.network.AfterKill(ctx))
	if err := m.network.EndHold(); err != nil { // to be tried again
		return fmt.Errorf("removing the source process: %w", errors.Join(append(errs, err)...))
	}
	m.signals.awaitSignalled()
	defer m.recordStaleCopies()
	errs = append(errs, m.tree.thaw(), m.leave(ctx))
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("removing the source process: %w", err)
	}
	return nil
}
