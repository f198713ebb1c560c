package load

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/freezer"
)

// A Sample is averages over a window.
type Sample struct {
	Running   float64       // processors that were busy
	Pressure  *Pressure     // nil if the kernel does not keep it
	Processes map[int]Usage // by PID, of those that were there at its end
}

// Pressure is the shares of the time, from 0 to 1, in which some task was stalled for want of each (Documentation/accounting/psi.rst).
type Pressure struct{ CPU, Memory, IO float64 }

// Usage is how many threads of a process ran, and how many waited for a processor. Running includes the children that it has waited for,
// of which a shell's or make's work consists. Waiting is 0 on a kernel without CONFIG_SCHED_INFO.
type Usage struct{ Running, Waiting float64 }

// Measure returns after the window, or when ctx ends.
func Measure(ctx context.Context, window time.Duration) (Sample, error) {
	group, err := freezer.Mount()
	if err != nil {
		return Sample{}, err
	}
	before, err := read(group)
	if err != nil {
		return Sample{}, err
	}
	select {
	case <-ctx.Done():
		return Sample{}, ctx.Err()
	case <-time.After(window - time.Since(before.at)):
	}
	after, err := read(group)
	return after.since(before), err
}

// A reading is counters, which only grow.
type reading struct {
	at        time.Time
	ran       time.Duration
	stalled   []time.Duration // as in Pressure; nil without that
	processes map[int]counters
}

// counters are those of one process.
type counters struct {
	at     time.Time // when they were read, which in a walk over all may be long after its beginning
	born   uint64
	parent int
	ran    time.Duration
	waited map[int]time.Duration // by thread: the kernel has no sum
}

func read(group string) (r reading, err error) {
	r = reading{at: time.Now(), processes: make(map[int]counters)}
	if r.ran, err = microseconds(filepath.Join(group, "cpu.stat"), "usage_usec "); err != nil {
		return r, err
	}
	for _, of := range []string{"cpu", "memory", "io"} {
		stalled, err := microseconds(filepath.Join(group, of+".pressure"), "total=") // the first line is that of "some"
		if err != nil {
			r.stalled = nil
			break
		}
		r.stalled = append(r.stalled, stalled)
	}
	pids, err := procfs.All()
	for _, pid := range pids {
		if c, there := readProcess(procfs.Process{PID: pid}); there {
			r.processes[pid] = c
		}
	}
	return r, err
}

// microseconds reads the number behind the first key in a file.
func microseconds(path, key string) (time.Duration, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(text), key)
	word, _, _ := strings.Cut(rest, "\n")
	n, err := strconv.ParseInt(word, 10, 64)
	if err != nil {
		return 0, fmt.Errorf("reading %q in %s: %w", key, path, err)
	}
	return time.Duration(n) * time.Microsecond, nil // it may wrap around, which differences bear
}

func readProcess(p procfs.Process) (c counters, there bool) {
	const tick = time.Second / 100 // USER_HZ
	stat, err := p.Stat()
	if err != nil || stat.KernelThread() {
		return c, false
	}
	c = counters{born: stat.StartTime, parent: stat.PPID, ran: time.Duration(stat.CPUTicks) * tick, waited: make(map[int]time.Duration)}
	threads, _ := p.Threads() // what has ended meanwhile waits no more
	for _, tid := range threads {
		text, _ := p.Read("task/" + strconv.Itoa(tid) + "/schedstat") // Documentation/scheduler/sched-stats.rst
		var ran, waited time.Duration
		if _, err := fmt.Sscan(string(text), &ran, &waited); err == nil {
			c.waited[tid] = waited
		}
	}
	c.at = time.Now()
	return c, true
}

func (r reading) since(before reading) Sample {
	share := func(d time.Duration) float64 { return max(0, d.Seconds()) / r.at.Sub(before.at).Seconds() }
	s := Sample{Running: share(r.ran - before.ran), Processes: make(map[int]Usage, len(r.processes))}
	if r.stalled != nil && before.stalled != nil {
		stalled := func(i int) float64 { return min(1, share(r.stalled[i]-before.stalled[i])) }
		s.Pressure = &Pressure{stalled(0), stalled(1), stalled(2)}
	}
	lives := func(pid int) bool {
		now, is := r.processes[pid]
		then, was := before.processes[pid]
		return is && was && now.born == then.born
	}
	// Who waits for a child gets all the time that it ever had, of which only the end lies in the window.
	inherited := make(map[int]time.Duration)
	for pid, c := range before.processes {
		heir := pid
		for n := 0; heir != 0 && !lives(heir) && n < len(before.processes); n++ { // a reading is of no one instant, and may have circles
			heir = before.processes[heir].parent
		}
		if heir != pid {
			inherited[heir] += c.ran
		}
	}
	for pid, now := range r.processes {
		then := counters{at: before.at}
		if lives(pid) {
			then = before.processes[pid]
		}
		share := func(d time.Duration) float64 {
			return max(0, d.Seconds()) / max(now.at.Sub(then.at), r.at.Sub(before.at)).Seconds()
		}
		u := Usage{Running: share(now.ran - then.ran - inherited[pid])}
		for tid, waited := range now.waited {
			u.Waiting += share(waited - then.waited[tid])
		}
		s.Processes[pid] = u
	}
	return s
}
