package parasite

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/pidspace"
)

// Placeholder returns a static executable that does nothing until it is killed or passed to [Tracer.TakeOver].
func Placeholder() []byte { return image() }

// TakeOver makes a launched process of one that another program has started from [Placeholder].
// The process dies with the tracer from then on.
func (t *Tracer) TakeOver(ctx context.Context, pid int) (p *Process, err error) {
	err = t.Do(func() error {
		if p, err = t.takeLaunched(ctx, pid); err != nil {
			return fmt.Errorf("taking over process %d: %w", pid, err)
		}
		return nil
	})
	return p, err
}

// Success returns a static executable that exits with status 0.
func Success() []byte {
	program := image()
	copy(program[imageHeaderBytes+len(executorCode()):], successCode)
	return program
}

// IsPlaceholder reports whether a process has finished executing [Placeholder].
func IsPlaceholder(pid int) bool {
	memory, err := os.Open(fmt.Sprintf("/proc/%d/mem", pid))
	if err != nil {
		return false
	}
	defer memory.Close()
	want, have := image(), make([]byte, pageSize)
	_, err = memory.ReadAt(have, launchBase)
	return err == nil && string(have) == string(want) && state(pid, pid) == 'S'
}

// SetInner declares a launched process the init of a PID namespace, with inner as in [Process.CloneInit].
func (p *Process) SetInner(inner func(tid int) int) { p.inner = inner }

// DropSetTID declares that a launched process has entered a user namespace, in which clone3(2)
// refuses set_tid. It and its clones then get their IDs through kernel.ns_last_pid.
func (p *Process) DropSetTID() { p.noSetTID = true }

const lastPID = "/proc/sys/kernel/ns_last_pid"

var lastPIDMu sync.Mutex

// cloneByLastPID is clone without set_tid. Any fork on the host can take the ID first, so it tries repeatedly.
func (p *Process) cloneByLastPID(ctx context.Context, args CloneArgs) (int, error) {
	lastPIDMu.Lock()
	defer lastPIDMu.Unlock()
	wanted := args.TID
	args.TID = 0
	before, err := os.ReadFile(lastPID)
	if err != nil {
		return 0, err
	}
	const tries, pause = 20, 5 * time.Millisecond
	for range tries {
		if err := os.WriteFile(lastPID, []byte(strconv.Itoa(wanted-1)), 0); err != nil {
			return 0, err
		}
		child, err := p.clone(ctx, args, nil)
		_ = os.WriteFile(lastPID, before, 0) // any value is valid; this one keeps other processes away from the tree's IDs
		if err != nil || child == wanted {
			return child, err
		}
		if err := p.discard(ctx, child); err != nil {
			return 0, err
		}
		// The Go runtime starts threads when the tracer blocks, and such a thread would keep the ID.
		if err := pidspace.Free(ctx, []int{wanted}); err != nil {
			return 0, err
		}
		<-time.After(pause)
	}
	return 0, unix.EEXIST
}

// discard ends a new thread or child that got the wrong ID.
func (p *Process) discard(ctx context.Context, tid int) error {
	if err := p.awaitStop(ctx, tid); err != nil {
		return err
	}
	t := p.threads[tid]
	defer delete(p.threads, tid)
	if _, err := t.PlainSyscall(ctx, unix.SYS_EXIT, 0); !errors.Is(err, ErrGone) {
		return fmt.Errorf("terminating thread %d: %w", tid, err)
	}
	return nil
}
