package task

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// ownSchedule is how the calling thread is scheduled, which nobody has changed: what the kernel says of it is its own
// choice.
func ownSchedule() unix.SchedAttr {
	attr, err := unix.SchedGetAttr(0, 0)
	if err != nil {
		return unix.SchedAttr{}
	}
	return *attr
}

// ownRuntime is the time that a thread has asked for. A fair one may ask for slices of its own (Linux 6.12); else the
// kernel tells its slices, which are others on other hosts.
func ownRuntime(attr, own *unix.SchedAttr) uint64 {
	if attr.Policy != unix.SCHED_DEADLINE && attr.Runtime == own.Runtime {
		return 0
	}
	return attr.Runtime
}

// mostUtilization is that of a processor that is never idle (SCHED_CAPACITY_SCALE).
const mostUtilization = 1024

// clampsUtilization reports whether this kernel does that
// (Documentation/scheduler/sched-util-clamp.rst). If not it tells of zeros.
func clampsUtilization() bool { return ownSchedule().Util_max != 0 }

// noteClamps takes over how much a thread's utilization counts at least and at most, if that is its own. A kernel without
// clamps says nothing.
func noteClamps(s *image.Scheduling, attr *unix.SchedAttr, clamps bool) {
	least := uint32(0)
	if attr.Policy == unix.SCHED_FIFO || attr.Policy == unix.SCHED_RR {
		least = mostUtilization // unless the host says otherwise (sched_util_clamp_min_rt_default)
	}
	if clamps && (attr.Util_min != least || attr.Util_max != mostUtilization) {
		s.Clamps, s.UtilMin, s.UtilMax = true, attr.Util_min, attr.Util_max
	}
}

func checkClamps(c *kind.Check, p *image.Process) {
	for i := range p.Threads {
		if s := &p.Threads[i].Scheduling; s.Clamps && !clampsUtilization() {
			c.BlockUnless(c.Consent, migrate.CodeDegraded, "choose a host whose kernel has CONFIG_UCLAMP_TASK", "thread %d has its utilization clamped between %d and %d, which the destination kernel does not support", p.Threads[i].TID, s.UtilMin, s.UtilMax)
		}
	}
}

// checkPolicies reports scheduling policies and time slices that this kernel lacks. It would ignore a slice.
func checkPolicies(c *kind.Check, p *image.Process) {
	for i := range p.Threads {
		s := &p.Threads[i].Scheduling
		if s.Policy == unix.SCHED_NORMAL && s.Runtime == 0 {
			continue
		}
		holder := fmt.Sprintf("thread %d", p.Threads[i].TID)
		if _, _, errno := unix.Syscall(unix.SYS_SCHED_GET_PRIORITY_MAX, uintptr(s.Policy), 0, 0); errno == unix.EINVAL {
			c.Unsupported(holder, fmt.Sprintf("the scheduling policy %d", s.Policy))
		} else if (s.Policy == unix.SCHED_NORMAL || s.Policy == unix.SCHED_BATCH) && s.Runtime != 0 && ownSchedule().Runtime == 0 {
			c.Unsupported(holder, "its own time slice (sched_runtime)")
		}
	}
}
