package postcopy

import (
	"bytes"
	"context"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/osthread"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/uffd"
)

// seizeTimeout breaks a deadlock with execve, which blocks PTRACE_SEIZE while it waits for held threads to be reaped.
const seizeTimeout = 5 * time.Second

// forkTimeout bounds the wait for the end of a fork whose event has been read.
const forkTimeout = 5 * time.Second

// eventCalls are the system calls that can report an event.
var eventCalls = []int{
	unix.SYS_MMAP, unix.SYS_MUNMAP, unix.SYS_MREMAP, unix.SYS_BRK, unix.SYS_SHMAT, unix.SYS_MADVISE, unix.SYS_PROCESS_MADVISE,
	unix.SYS_FORK, unix.SYS_CLONE, unix.SYS_CLONE3,
}

// A caller is a thread that sleeps until its event is read.
type caller struct {
	pid, tid int
	call     int // its system call
	args     [5]uint64
	children []string    // if it forks, its earlier children
	wiped    addrset.Set // if it forks, its wipe-on-fork mappings
}

func (c *caller) read(name string) []byte {
	data, _ := procfs.Process{PID: c.pid}.Read(fmt.Sprintf("task/%d/%s", c.tid, name)) // empty if the thread is gone
	return data
}

// inspect reports whether the thread waits for the reader, and if so fills in its system call.
func (c *caller) inspect() bool {
	symbol := []byte("userfaultfd_event_wait")
	// Reading an event briefly wakes all callers. The stack tells them from other
	// runnable threads, but is empty while a thread is on a CPU.
	for tries := 3; tries > 0; {
		// This also waits until a sleeping thread has left its run queue, which "wchan" requires.
		state := c.read("syscall")
		switch {
		case !bytes.HasPrefix(state, []byte("running")):
			_, err := fmt.Sscan(string(state), &c.call, &c.args[0], &c.args[1], &c.args[2], &c.args[3], &c.args[4])
			if err != nil || !slices.Contains(eventCalls, c.call) || !bytes.HasPrefix(c.read("wchan"), symbol) {
				return false
			}
			if bytes.Equal(state, c.read("syscall")) { // or it has moved on to another call in between
				return true
			}
		case bytes.Contains(c.read("stack"), symbol):
			yield()
		default:
			tries--
		}
	}
	return false
}

func (c *caller) forks() bool { return c.explains(uffd.Message{Event: uffd.EventFork}) }

func (c *caller) readChildren() []string { return strings.Fields(string(c.read("children"))) }

// awaitChild returns the process that a held thread forks, or 0. The child gets its PID only after the event is read.
func (c *caller) awaitChild() int {
	for deadline := time.Now().Add(forkTimeout); c.forks() && time.Now().Before(deadline); yield() {
		stat, err := procfs.Process{PID: c.pid}.ThreadStat(c.tid)
		stopped := err != nil || stat.Exiting() || stat.State == 't' || bytes.Contains(c.read("wchan"), []byte("userfault"))
		if now := c.readChildren(); len(now) > 0 && !slices.Contains(c.children, now[len(now)-1]) {
			pid, _ := strconv.Atoi(now[len(now)-1])
			return pid
		}
		if stopped {
			break
		}
	}
	return 0
}

// explains reports whether the thread's system call can have caused an event.
func (c *caller) explains(m uffd.Message) bool {
	r := affected(m)
	covers := func(start, size uint64) bool { return start <= r.Start && r.End < start+size+pageSize }
	switch c.call {
	case unix.SYS_MREMAP:
		replaces := c.args[3]&unix.MREMAP_FIXED != 0 && covers(c.args[4], c.args[2])
		return m.Event == uffd.EventRemap && r.Start == c.args[0] || m.Event == uffd.EventUnmap && (replaces || covers(c.args[0], c.args[1]))
	case unix.SYS_MMAP, unix.SYS_MUNMAP:
		return m.Event == uffd.EventUnmap && covers(c.args[0], c.args[1])
	case unix.SYS_BRK:
		return m.Event == uffd.EventUnmap && r.Start-c.args[0] < pageSize
	case unix.SYS_SHMAT:
		return m.Event == uffd.EventUnmap && c.args[1]-r.Start < pageSize
	case unix.SYS_MADVISE:
		return m.Event == uffd.EventRemove && covers(c.args[0], c.args[1])
	case unix.SYS_PROCESS_MADVISE:
		return m.Event == uffd.EventRemove
	default:
		return m.Event == uffd.EventFork
	}
}

// allHeld reports whether the held callers account for all events.
func allHeld(events []uffd.Message, held []caller) bool {
	used := make(map[int]bool) // a call moves or forks only once
	for _, m := range events {
		once := m.Event == uffd.EventRemap || m.Event == uffd.EventFork
		i := slices.IndexFunc(held, func(c caller) bool { return c.explains(m) && (!once || !used[c.tid]) })
		if i < 0 {
			return false
		}
		if once {
			used[held[i].tid] = true
		}
	}
	return true
}

// A holder keeps callers from returning to user space. It uses ptrace on those
// threads alone, because the cgroup freezer would cause EINTR in the others.
type holder struct {
	tracers map[int]tracer // by traced thread
}

// holdCallers holds the callers in some processes and appends the new ones to held. It leaves out any that have another tracer.
func (h *holder) holdCallers(held []caller, pids []int) []caller {
	if h.tracers == nil {
		h.tracers = make(map[int]tracer)
	}
	for _, pid := range pids {
		tids, _ := procfs.Process{PID: pid}.Threads() // it may have exited
		for _, tid := range tids {
			c := caller{pid: pid, tid: tid}
			if slices.ContainsFunc(held, func(c caller) bool { return c.tid == tid }) || !c.inspect() {
				continue
			}
			if _, ok := h.tracers[tid]; !ok {
				ctx, cancel := context.WithCancel(context.Background())
				started := make(chan int, 1)
				osthread.Go(func() { trace(ctx, tid, started) })
				select {
				case own := <-started:
					h.tracers[tid] = tracer{own, cancel}
				case <-time.After(seizeTimeout):
					cancel()
					h.release()
					return nil
				}
			}
			if h.tracers[tid].tid != 0 {
				if c.forks() {
					c.children = c.readChildren()
				}
				held = append(held, c)
			}
		}
	}
	return held
}

// release lets all held threads continue. They can be held again once it returns.
func (h *holder) release() {
	for _, t := range h.tracers {
		t.exit()
	}
	for _, t := range h.tracers {
		for t.tid != 0 && unix.Tgkill(unix.Getpid(), t.tid, 0) == nil {
			yield()
		}
	}
	clear(h.tracers)
}

// A tracer is a thread of the agent. It detaches by exiting, which unlike PTRACE_DETACH works before the tracee has stopped.
type tracer struct {
	tid  int // 0 if it could not attach
	exit func()
}

// trace makes a thread stop at the end of its system call, until ctx ends. It sends its own thread ID, or 0 on failure.
func trace(ctx context.Context, tid int, started chan<- int) {
	if unix.PtraceSeize(tid) != nil || ctx.Err() != nil || unix.PtraceInterrupt(tid) != nil {
		started <- 0
		return
	}
	started <- unix.Gettid()
	<-ctx.Done()
}

// yield gives up the CPU between two polls of a state for which the kernel has no notification.
func yield() {
	runtime.Gosched()
	_ = unix.Nanosleep(&unix.Timespec{Nsec: 20_000}, nil)
}
