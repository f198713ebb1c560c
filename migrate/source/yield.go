package source

import (
	"context"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/pageserver"
)

// A long round pauses while it competes with a busy process for the CPU. A thread priority
// would not do: it has no effect across cgroups, and it lets a busy host starve the copy.
const (
	// yieldAfterPages are sent at full speed in any round.
	yieldAfterPages = 32 << 20 / pageserver.PageSize
	// yieldSlice is how long the copy runs between two measurements.
	yieldSlice = 20 * time.Millisecond
	// maxYieldRatio bounds a pause, relative to the slice and to twice the CPU time that the agent has used in it.
	maxYieldRatio = 4
	// sampledThreads bounds the cost of a measurement without pressure stall information.
	sampledThreads = 64
)

// cpuUse is a reading of cumulative counters.
type cpuUse struct {
	at          time.Time
	ran, waited time.Duration // the tree: on a CPU, and ready but waiting for one
	agent       time.Duration
}

func readCPUUse(group string) cpuUse {
	use := cpuUse{at: time.Now()}
	var own unix.Rusage
	if unix.Getrusage(unix.RUSAGE_SELF, &own) == nil {
		use.agent = time.Duration(own.Utime.Nano() + own.Stime.Nano())
	}
	use.ran, _ = readMicroseconds(filepath.Join(group, "cpu.stat"), "usage_usec ")
	var known bool
	if use.waited, known = readMicroseconds(filepath.Join(group, "cpu.pressure"), "total="); known {
		return use
	}
	threads, _ := os.ReadFile(filepath.Join(group, "cgroup.threads")) // without counters, the copy does not yield
	all := strings.Fields(string(threads))
	for _, tid := range all[:min(len(all), sampledThreads)] {
		var ran, waited time.Duration
		stat, _ := os.ReadFile("/proc/" + tid + "/schedstat")
		_, _ = fmt.Sscan(string(stat), &ran, &waited)
		use.waited += waited
	}
	return use
}

// readMicroseconds reads the number after the first occurrence of a label.
func readMicroseconds(path, label string) (d time.Duration, ok bool) {
	text, _ := os.ReadFile(path)
	_, value, _ := strings.Cut(string(text), label)
	_, err := fmt.Sscan(value, &d)
	return d * time.Microsecond, err == nil
}

// pauseSince returns how long the copy should pause after a slice. A process that uses little CPU has little to lose.
func (u cpuUse) pauseSince(before cpuUse) time.Duration {
	const leastBusyShare, waitWeight = 10, 40
	slice := u.at.Sub(before.at)
	if u.ran-before.ran < slice/leastBusyShare {
		return 0
	}
	return max(0, min(maxYieldRatio*min(slice, 2*yieldSlice, 2*(u.agent-before.agent)), waitWeight*(u.waited-before.waited)))
}

// yielding iterates over runs, and adds the time for which it has paused to *paused.
func yielding(ctx context.Context, group string, runs []pageserver.Run, paused *time.Duration) iter.Seq[pageserver.Run] {
	const piecePages = 256
	return func(yield func(pageserver.Run) bool) {
		var sent uint64
		var last cpuUse
		for _, run := range runs {
			for run.Pages > 0 {
				piece := run
				piece.Pages = min(run.Pages, piecePages)
				if !yield(piece) {
					return
				}
				run.First, run.Pages, sent = run.First+pageserver.PageNo(piece.Pages), run.Pages-piece.Pages, sent+piece.Pages
				if sent < yieldAfterPages || time.Since(last.at) < yieldSlice {
					continue
				}
				now := readCPUUse(group)
				if pause := now.pauseSince(last); pause > 0 && !last.at.IsZero() {
					sleep(ctx, pause)
					*paused += time.Since(now.at)
					now = readCPUUse(group)
				}
				last = now
			}
		}
	}
}
