package source

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/internal/hostnet"
	"github.com/pagurus-project/pagurus/migrate/resource"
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
	return m.plan.lostSignals(), err
}

func (m *Migration) dispose(ctx context.Context) error {
	if m.over {
		return nil
	}
	if !m.recovered && !m.promised {
		return errors.New("cannot remove the source process: it was not promised to the destination")
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	m.endOrphans() // while the resets of that are dropped for certain
	m.forwardHeld()
	if err := m.forwardStaying(ctx); err != nil { // to be tried again
		return fmt.Errorf("removing the source process: %w", err)
	}
	errs := []error{m.forwardSignals(ctx)}
	whole := !m.killing && len(m.processes) == len(m.plan.Processes) && !slices.ContainsFunc(m.processes, (*process).exited)
	if whole { // as long as the sockets are open no other file is taken for theirs
		errs = append(errs, resource.RemoveSocketFiles(m.plan.SocketFiles))
	}
	errs = append(errs, m.plan.IPC.Remove()) // before the end of the copy undoes anything in them
	m.killing = true
	if m.waiting == nil && (m.recovered || len(m.guests) > 0) {
		m.letStayingOut() // who waits here and was not handed over is told that nobody comes
	}
	if !m.plan.Checkpoint { // nobody goes on with them otherwise
		m.silence()
	}
	stays := m.standIn()
	for _, p := range m.processes {
		if p == stays {
			continue
		}
		if err := p.kill(); err != nil {
			return errors.Join(append(errs, fmt.Errorf("killing process %d: %w", p.pid, err))...)
		}
	}
	if err := m.killOthers(stays); err != nil { // nothing of the tree must run on here, even if the plan did not know it
		return errors.Join(append(errs, err)...)
	}
	for _, p := range m.processes {
		if p == stays {
			errs = append(errs, m.vacate(ctx, p))
			continue
		}
		errs = append(errs, p.release(), p.awaitExit(ctx))
	}
	if !whole {
		errs = append(errs, resource.RemoveDeadSocketFiles(m.plan.SocketFiles))
	}
	errs = append(errs, resource.RemoveSegments(m.plan.Segments), resource.RemovePosixMemory(m.plan.PosixMemory))
	if m.image != nil && !m.plan.Checkpoint {
		_ = hostnet.Untrack(m.image, m.queued) // stale entries expire, and a return replaces them
	}
	if m.staying != nil { // nobody listens any more: who has connected meanwhile is told so at once
		_ = m.staying.Deliver(ctx) // or when they have sent another SYN
	}
	if m.forwarding != nil { // the address may come back
		errs = append(errs, m.forwarding.LetOut())
		m.forwarding = nil
	}
	if err := m.endHold(); err != nil { // to be tried again
		return fmt.Errorf("removing the source process: %w", errors.Join(append(errs, err)...))
	}
	m.awaitSignalled()
	defer m.recordStaleCopies()
	errs = append(errs, m.thaw(), m.leave(ctx))
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("removing the source process: %w", err)
	}
	return nil
}

// silence has the peers not hear of the end of connections that live at the destination by now.
func (m *Migration) silence() {
	m.resetDropped()
	for _, p := range m.processes {
		_ = resource.Silence(p.pid, p.table) // it has ended, or what it says is dropped as long as packets are held
	}
	m.endOrphans()
}
