package source

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/state/stdio"
)

// standIn is the process in whose place an empty one is to stay; nil: there is none, or it has been killed, or that is done. Another
// agent knows of none: to make it, all threads have to be stopped since the freeze.
func (t *processTree) standIn() *tracee.Process {
	if t.dump == nil || !stdio.StandsIn(t.dump) || t.plan.Processes[0].Vacated || t.processes[0].Stopped == nil || t.processes[0].Exited() {
		return nil
	}
	return t.processes[0]
}

// keptInit returns a container's init, stopped, if [Managed.KeepInit] asks for it and that is still possible.
func (t *processTree) keptInit(ctx context.Context) *tracee.Process {
	if w := t.host.config.Managed; w == nil || !w.KeepInit || len(t.processes) == 0 || t.processes[0].PID != t.plan.Processes[0].PID {
		return nil
	}
	init := t.processes[0]
	if init.Exited() || init.Stopped == nil && init.Stop(ctx) != nil { // after a recovery it is only frozen
		return nil
	}
	return init
}

// killOthers kills all that is in the control group but one process.
func (t *processTree) killOthers(stays *tracee.Process) error {
	if stays == nil {
		return t.group.Kill()
	}
	members, err := t.group.Processes()
	if err != nil {
		return err
	}
	for _, pid := range members {
		if pid == stays.PID {
			continue
		}
		if err := unix.Kill(pid, unix.SIGKILL); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("killing process %d: %w", pid, err)
		}
	}
	return nil
}

// vacate empties the frozen copy of a process that runs elsewhere, the first one. No instruction of its program is carried
// out any more: should we die, or fail, it does, too. When that is done it is nothing to the migration any more, whose end may
// have to be tried again, also by another agent: who stands in for a process must not be taken for its copy, since that process
// ends with him.
func (t *processTree) vacate(ctx context.Context, p *tracee.Process) error {
	err := p.Stopped.DieWithTracer()
	if err == nil {
		err = t.thaw()
	}
	if err == nil {
		err = p.Stopped.Vacate(ctx, stdio.StandInName)
	}
	if err == nil {
		err = t.group.Parent().Add(p.PID)
	}
	if err == nil {
		t.plan.Processes[0].Vacated = true
		err = t.save()
	}
	if err == nil {
		t.processes = t.processes[1:]
		return errors.Join(p.Release(), p.Close())
	}
	// Who has started it hears that it was killed, as of others.
	return errors.Join(p.Kill(), p.Release(), p.AwaitExit(ctx))
}
