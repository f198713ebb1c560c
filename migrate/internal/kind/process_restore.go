package kind

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/parasite"
)

// A ProcessRestore is the rebuilding of one process.
type ProcessRestore struct {
	*TreeRestore
	Ctx     context.Context
	Shell   *parasite.Process // with all its threads, stopped
	Process *image.Process

	Waiting map[int]bool // threads whose call the kernel can restart by itself
	// TimedOut has the results of calls whose timeouts have passed, by thread.
	TimedOut map[int]int64
	Finished Finished

	queue     *Script
	restoring string // the name of the current kind
}

// Finished has the threads of a skeleton that got their credentials and registrations during pre-copy, by ID, as they
// were then. They are parked (see [parasite.Thread.Park]), and a restore gives them nothing but registers.
type Finished map[int]*image.Thread

// Unfinished yields the threads that a restore has to set up.
func (r *ProcessRestore) Unfinished() iter.Seq[*image.Thread] {
	return func(yield func(*image.Thread) bool) {
		for i := range r.Process.Threads {
			if t := &r.Process.Threads[i]; r.Finished[t.TID] == nil && !yield(t) {
				return
			}
		}
	}
}

func (r *ProcessRestore) Batch() *parasite.Batch { return r.Shell.First().Batch(r.Ctx) }

// proc is the shell seen through /proc.
func (r *ProcessRestore) proc() procfs.Process { return StoppedProcess(r.Shell) }

// Write writes one of the shell's files in /proc.
func (r *ProcessRestore) Write(name, content string) error {
	return procfs.Write(r.proc().Path(name), content)
}

// WriteOwn has a thread write one of its files in /proc that nobody else may.
func (r *ProcessRestore) WriteOwn(tid int, name, content string) error {
	b := r.Shell.Thread(tid).Batch(r.Ctx)
	open := b.Call(SysOpen, b.String("/proc/thread-self/"+name), unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err := b.Run(r.Ctx); err != nil {
		return err
	}
	fd, err := b.Result(open)
	if err != nil {
		return err
	}
	b = r.Shell.Thread(tid).Batch(r.Ctx)
	write := b.Call(unix.SYS_WRITE, fd, b.String(content), uintptr(len(content)))
	b.Call(unix.SYS_CLOSE, fd)
	if err := b.Run(r.Ctx); err != nil {
		return err
	}
	_, err = b.Result(write)
	return err
}

// Run rebuilds some kinds.
func (r *ProcessRestore) Run(kinds []Process) error {
	for _, k := range kinds {
		if k.Restore == nil || r.Process.Shares&k.PartOf != 0 {
			continue
		}
		var err error
		if r.restoring = k.Name; k.RestoresInTurn {
			err = r.Flush()
		}
		if err == nil {
			err = k.Restore(r)
		}
		if err != nil {
			return r.describe(err)
		}
	}
	return r.describe(r.Flush())
}

func (r *ProcessRestore) describe(err error) error {
	name := r.restoring
	if queued, ok := errors.AsType[*queuedError](err); ok {
		name, err = queued.kind, queued
	}
	if err == nil {
		return nil
	}
	return fmt.Errorf("restoring %s of process %d: %w", name, r.Process.PID, err)
}

// Passed is how many nanoseconds have gone by for the process since its clocks
// were read at the source.
func (r *ProcessRestore) Passed() (int64, error) {
	now, err := r.Clocks(cmp.Or(r.Namespace.Member, r.Process.PID)) // a further unit may have a skew
	return max(now.Monotonic-r.Image.Clocks.Monotonic, 0), err
}

// Clocks returns the monotonic clocks of the skeletons, of which pid is one.
func (r *TreeRestore) Clocks(pid int) (image.Clocks, error) {
	c := skeletonClockOf(r)
	c.once.Do(func() { c.then, c.read, c.err = clocksAt(pid) })
	since := int64(time.Since(c.read))
	return image.Clocks{Monotonic: c.then.Monotonic + since, Boottime: c.then.Boottime + since}, c.err
}

// A skeletonClock is one reading of the clocks, which all skeletons of a tree share.
type skeletonClock struct {
	once sync.Once
	then image.Clocks
	read time.Time
	err  error
}

var skeletonClockOf = PerRestore(Zero[skeletonClock])
