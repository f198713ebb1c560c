package parasite

import (
	"context"

	"golang.org/x/sys/unix"
)

// CloneInit makes the first process of a new PID namespace, as CloneProcess does (pid_namespaces(7)). The caller goes on naming it
// and all that it clones by ids of its own namespace, and chooses each (CloneArgs.TID). inner tells by these the ids that they
// are to have in the new one: 1 for this process. It is called on the tracer's thread.
func (p *Process) CloneInit(ctx context.Context, args CloneArgs, inner func(tid int) int) (*Process, error) {
	args.Flags |= unix.CLONE_NEWPID
	return p.cloneProcess(ctx, args, inner)
}

// Inner is the id by which a launched process knows the thread, process or group that has this one for the caller. 0 is 0.
func (p *Process) Inner(id int) int {
	if p.inner == nil || id == 0 {
		return id
	}
	return p.inner(id)
}

// Outlive lets a launched process go that has one thread and ignores SIGCHLD. It waits until it has no children any more, and
// ends then (wait(2), NOTES).
func (p *Process) Outlive() error {
	return p.tracer.Do(func() error {
		if err := p.goOnWith(callABI{nr: unix.SYS_WAIT4, args: [6]uintptr{^uintptr(0), 0, unix.WALL}}); err != nil {
			return err
		}
		return p.detach()
	})
}

// goOnWith has each thread of a launched process make one call when it is let go, and end then.
func (p *Process) goOnWith(call callABI) error {
	calls := [...]callABI{call, {nr: unix.SYS_EXIT_GROUP}}
	if err := p.WriteMemory(p.scratch.Data, bytesOf(&calls)); err != nil {
		return err
	}
	for _, t := range p.threads {
		regs := execution{code: p.scratch.Code, calls: p.scratch.Data}.enter(t.regs, len(calls))
		if err := t.writeRegisters(&regs); err != nil {
			return err
		}
	}
	return nil
}
