package parasite

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// First is the stopped thread that makes calls on behalf of the process: its leader or, if that has exited, the one with the lowest id.
// It is nil if none is stopped.
func (p *Process) First() *Thread {
	if t := p.threads[p.pid]; t != nil || len(p.threads) == 0 {
		return t
	}
	return p.threads[p.ThreadIDs()[0]]
}

// living is a thread that has the process's memory and descriptors, which a leader that has exited has not.
func (p *Process) living() int {
	if t := p.First(); t != nil {
		return t.tid
	}
	if !dead(p.pid, p.pid) {
		return p.pid
	}
	tids, _ := threadIDs(p.pid) // or it is gone, which who uses the id finds out
	if at := slices.IndexFunc(tids, func(tid int) bool { return !dead(p.pid, tid) }); at >= 0 {
		return tids[at]
	}
	return p.pid
}

// path is that of one of the process's files in /proc.
func (p *Process) path(name string) string { return "/proc/" + strconv.Itoa(p.living()) + "/" + name }

// EndLeader has the first thread of a launched process, which must have others, exit. It is let go of before: its tracer
// would hear of its end, and be rid of it, only with the last thread's (wait_consider_task, kernel/exit.c).
func (p *Process) EndLeader(ctx context.Context) error {
	return p.tracer.Do(func() error {
		if err := p.runDeferred(); err != nil {
			return err
		}
		t := p.threads[p.pid]
		at, err := p.syscallInVDSO()
		if err != nil {
			return err
		}
		regs := t.regs
		setExit(&regs, at)
		if err := errors.Join(t.writeRegisters(&regs), t.SetSignalMask(^uint64(0))); err != nil { // or a handler could run, unwatched
			return err
		}
		if err := ptrace(unix.PTRACE_DETACH, p.pid, 0, 0); err != nil {
			return err
		}
		delete(p.threads, p.pid)
		ctx, cancel := context.WithTimeout(ctx, stopTimeout)
		defer cancel()
		for !dead(p.pid, p.pid) {
			select {
			case <-ctx.Done():
				return fmt.Errorf("thread %d did not exit: %w", p.pid, context.Cause(ctx))
			case <-time.After(50 * time.Microsecond):
			}
		}
		return nil
	})
}
