package kind

import (
	"context"
	"fmt"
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

// run rebuilds some kinds.
func (r *ProcessRestore) run(kinds []Process) error {
	for _, k := range kinds {
		if k.Restore == nil || r.Process.Shares&k.PartOf != 0 {
			continue
		}
		if err := k.Restore(r); err != nil {
			return fmt.Errorf("restoring %s of process %d: %w", k.Name, r.Process.PID, err)
		}
	}
	return nil
}

// Passed is how many nanoseconds have gone by for the process since its clocks
// were read at the source.
func (r *ProcessRestore) Passed() (int64, error) {
	c := skeletonClockOf(r)
	c.once.Do(func() { c.then, c.read, c.err = clocksAt(r.Process.PID) })
	return max(c.then.Monotonic+int64(time.Since(c.read))-r.Image.Clocks.Monotonic, 0), c.err
}

// A skeletonClock is one reading of the clocks, which all skeletons of a tree share.
type skeletonClock struct {
	once sync.Once
	then image.Clocks
	read time.Time
	err  error
}

var skeletonClockOf = PerRestore(Zero[skeletonClock])
