package task

import (
	"errors"
	"fmt"
	"math/bits"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// Scheduling handles policy, priority, nice value, affinity, I/O priority and timer
// slack of each thread; the out-of-memory score of the process. The agent sets
// them from outside.
var Scheduling = kind.Process{
	Name:    "scheduling",
	Refresh: kind.Unchanged,
	Dump: func(d *kind.ProcessDump) error {
		score, err := d.Proc.Number("oom_score_adj", 10)
		if err != nil {
			return err
		}
		d.Process.OOMScoreAdj = int(score)
		if filter, err := d.Proc.Number("coredump_filter", 16); err == nil {
			d.Process.CoredumpFilter = uint64(filter)
		}
		for t := range d.Distinct(func(to, from *image.Thread) { to.TimerSlack = from.TimerSlack }) {
			if err := dumpTimerSlack(t); err != nil {
				return fmt.Errorf("thread %d: %w", t.TID, err)
			}
		}
		host := (*hostSchedulingOf(d))()
		alike := make(map[string]*image.Thread)
		for i := range d.Process.Threads {
			t := &d.Process.Threads[i]
			if d.Seen != nil && d.Seen.Threads[t.TID] != nil {
				key := d.Seen.Threads[t.TID].Scheduling
				if model := alike[string(key)]; model != nil {
					t.Scheduling, t.Affinity, t.IOPriority = model.Scheduling, model.Affinity, model.IOPriority
					continue
				}
				alike[string(key)] = t
			}
			if err := dumpScheduling(t, &host); err != nil {
				return fmt.Errorf("thread %d: %w", t.TID, err)
			}
		}
		return nil
	},
	Check: func(c *kind.Check, p *image.Process) {
		if kind.OwnCapabilities()&(1<<unix.CAP_SYS_RESOURCE) == 0 {
			if own, err := OwnOOMScore(); err == nil && p.OOMScoreAdj < own {
				c.BlockUnless(c.Consent, migrate.CodePrivilege, "give the destination agent CAP_SYS_RESOURCE or a lower oom_score_adj", "oom_score_adj %d of process %d is below the destination agent's minimum of %d", p.OOMScoreAdj, p.PID, own)
			}
		}
		for i := range p.Threads {
			if lost := lostProcessors(p.Threads[i].Affinity); lost != "" {
				c.BlockUnless(c.Consent, migrate.CodeCPU, "widen its CPU affinity with taskset, or choose a host with these CPUs", "thread %d is pinned to CPUs that the destination lacks: %s", p.Threads[i].TID, lost)
			}
		}
		checkClamps(c, p)
		checkPolicies(c, p)
	},
	Restore: func(r *kind.ProcessRestore) error {
		if staged, _ := stagedScheduling(r.Prestaged).Load(r.Shell); staged != processSchedulingOf(r.Process) || r.Shares() {
			if err := restoreProcessScheduling(r.Shell, r.Process); err != nil {
				return err
			}
		}
		for i := range r.Process.Threads {
			t := &r.Process.Threads[i]
			staged, err := hasScheduling(r, t)
			if err == nil && !staged {
				err = restoreScheduling(t)
			}
			if err != nil {
				return fmt.Errorf("thread %d: %w", t.TID, err)
			}
		}
		return nil
	},
}

func restoreProcessScheduling(shell *parasite.Process, p *image.Process) error {
	proc := kind.StoppedProcess(shell)
	err := procfs.Write(proc.Path("oom_score_adj"), strconv.Itoa(p.OOMScoreAdj))
	if errors.Is(err, unix.EACCES) {
		if own, ownErr := OwnOOMScore(); ownErr == nil && p.OOMScoreAdj < own {
			err = nil // checked at preflight: degraded, and accepted
		}
	}
	if err != nil {
		return err
	}
	return procfs.Write(proc.Path("coredump_filter"), fmt.Sprintf("%#x", p.CoredumpFilter))
}

func OwnOOMScore() (int, error) {
	text, err := os.ReadFile("/proc/self/oom_score_adj")
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(strings.TrimSpace(string(text)))
}

// hostScheduling is what the settings of each thread are compared with.
type hostScheduling struct {
	online []int
	own    unix.SchedAttr
}

var hostSchedulingOf = kind.PerImage(func() *func() hostScheduling {
	return new(sync.OnceValue(func() hostScheduling { return hostScheduling{onlineProcessors(), ownSchedule()} }))
})

func dumpScheduling(t *image.Thread, host *hostScheduling) error {
	attr, err := unix.SchedGetAttr(t.TID, 0)
	if err != nil {
		return fmt.Errorf("sched_getattr: %w", err)
	}
	// A thread keeps its nice value under policies that have no use for it, and with which that call neither tells nor takes it.
	inverse, err := unix.Getpriority(unix.PRIO_PROCESS, t.TID) // 20 - nice (getpriority(2), "C library/kernel differences")
	if err != nil {
		return fmt.Errorf("getpriority: %w", err)
	}
	t.Scheduling = image.Scheduling{
		Policy: attr.Policy, Flags: attr.Flags, Nice: int32(20 - inverse), Priority: attr.Priority,
		Runtime: ownRuntime(attr, &host.own), Deadline: attr.Deadline, Period: attr.Period,
	}
	noteClamps(&t.Scheduling, attr, host.own.Util_max != 0)
	var set unix.CPUSet
	if err := unix.SchedGetaffinity(t.TID, &set); err != nil {
		return fmt.Errorf("sched_getaffinity: %w", err)
	}
	t.Affinity = affinityBytes(&set, host.online)
	if t.IOPriority, err = ioPriority(t.TID); err != nil {
		return fmt.Errorf("ioprio_get: %w", err)
	}
	return nil
}

func dumpTimerSlack(t *image.Thread) error {
	slack, err := procfs.Process{PID: t.TID, Thread: t.TID}.Read("timerslack_ns")
	if err != nil {
		return err
	}
	t.TimerSlack, err = strconv.ParseUint(strings.TrimSpace(string(slack)), 10, 64)
	return err
}

// SetPolicy gives a thread its policy. With SCHED_DEADLINE it would wait for its next period in the middle of being built, so it
// gets that last (putThread); the kernel refuses it if the host's processors are promised to others (EBUSY).
func SetPolicy(t *image.Thread) error {
	const flags = unix.SCHED_FLAG_RESET_ON_FORK | unix.SCHED_FLAG_RECLAIM | unix.SCHED_FLAG_DL_OVERRUN
	attr := unix.SchedAttr{
		Size: unix.SizeofSchedAttr, Policy: t.Scheduling.Policy, Flags: t.Scheduling.Flags & flags,
		Nice: t.Scheduling.Nice, Priority: t.Scheduling.Priority, Runtime: t.Scheduling.Runtime, Deadline: t.Scheduling.Deadline, Period: t.Scheduling.Period,
	}
	if t.Scheduling.Clamps && clampsUtilization() {
		attr.Flags |= unix.SCHED_FLAG_UTIL_CLAMP
		attr.Util_min, attr.Util_max = t.Scheduling.UtilMin, t.Scheduling.UtilMax
	}
	if err := unix.SchedSetAttr(t.TID, &attr, 0); err != nil {
		return fmt.Errorf("sched_setattr: %w", err)
	}
	return nil
}

func restoreScheduling(t *image.Thread) error {
	if err := unix.Setpriority(unix.PRIO_PROCESS, t.TID, int(t.Scheduling.Nice)); err != nil {
		return fmt.Errorf("setpriority: %w", err)
	}
	if t.Scheduling.Policy != unix.SCHED_DEADLINE {
		if err := SetPolicy(t); err != nil {
			return err
		}
	}
	// A thread that may run everywhere may do so here, on however many.
	if set := affinitySet(t.Affinity); set != nil {
		if err := unix.SchedSetaffinity(t.TID, set); err != nil {
			return fmt.Errorf("sched_setaffinity: %w", err)
		}
	}
	if err := setIOPriority(t.TID, t.IOPriority); err != nil {
		return fmt.Errorf("ioprio_set: %w", err)
	}
	return procfs.Write(fmt.Sprintf("/proc/%d/timerslack_ns", t.TID), strconv.FormatUint(t.TimerSlack, 10))
}

// affinityBytes is the set as a bit string, one byte for eight processors;
// empty for a thread that may run on all that this host has.
func affinityBytes(set *unix.CPUSet, online []int) []byte {
	restricted := false
	for _, cpu := range online {
		restricted = restricted || !set.IsSet(cpu)
	}
	if !restricted {
		return nil
	}
	var out []byte
	for cpu := range len(set) * bits.UintSize {
		if set.IsSet(cpu) {
			for len(out) <= cpu/8 {
				out = append(out, 0)
			}
			out[cpu/8] |= 1 << (cpu % 8)
		}
	}
	return out
}

// affinitySet is the set of those of the processors that this host has; nil if
// there are none, or no restriction at all.
func affinitySet(affinity []byte) *unix.CPUSet {
	if len(affinity) == 0 {
		return nil
	}
	var set unix.CPUSet
	for _, cpu := range onlineProcessors() {
		if cpu/8 < len(affinity) && affinity[cpu/8]&(1<<(cpu%8)) != 0 {
			set.Set(cpu)
		}
	}
	if set.Count() == 0 {
		return nil
	}
	return &set
}

// lostProcessors are those of an affinity that this host does not have.
func lostProcessors(affinity []byte) string {
	online := onlineProcessors()
	var lost []string
	for cpu := range len(affinity) * 8 {
		if affinity[cpu/8]&(1<<(cpu%8)) != 0 && !slices.Contains(online, cpu) {
			lost = append(lost, strconv.Itoa(cpu))
		}
	}
	return strings.Join(lost, ",")
}

// onlineProcessors are those that the kernel runs on (Documentation/admin-guide/cputopology.rst).
func onlineProcessors() []int {
	text, err := os.ReadFile("/sys/devices/system/cpu/online")
	if err != nil {
		return nil
	}
	return kind.ParseProcessors(string(text))
}

const ioprioWhoProcess = 1

func ioPriority(tid int) (int, error) {
	n, _, errno := unix.Syscall(unix.SYS_IOPRIO_GET, ioprioWhoProcess, uintptr(tid), 0)
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}

func setIOPriority(tid, priority int) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOPRIO_SET, ioprioWhoProcess, uintptr(tid), uintptr(priority)); errno != 0 {
		return errno
	}
	return nil
}
