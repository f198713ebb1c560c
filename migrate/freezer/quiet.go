package freezer

import (
	"runtime"
	"runtime/debug"
	"sync"
	"time"
)

// quiet counts those who want no garbage collection at this moment.
var quiet struct {
	mu      sync.Mutex
	wanted  int
	percent int       // what to set it back to
	since   time.Time // the last chance of a collection
}

// overlapAtMost is how long freezes that overlap may keep garbage from being collected.
const overlapAtMost = 10 * time.Second

// KeepQuiet turns garbage collection off until the returned function is called:
// a freeze is too short for it. One that hangs does not keep it off for longer than most, and where
// one follows another without a gap, garbage is collected now and then all the same.
func KeepQuiet(most time.Duration) (stop func()) {
	quiet.mu.Lock()
	defer quiet.mu.Unlock()
	if quiet.wanted == 0 {
		quiet.percent, quiet.since = debug.SetGCPercent(-1), time.Now()
	}
	quiet.wanted++
	stop = sync.OnceFunc(func() {
		quiet.mu.Lock()
		defer quiet.mu.Unlock()
		if quiet.wanted--; quiet.wanted == 0 {
			debug.SetGCPercent(quiet.percent)
		}
	})
	time.AfterFunc(most, func() { stop(); collectIfOverdue() })
	return stop
}

func collectIfOverdue() {
	quiet.mu.Lock()
	overdue := quiet.wanted > 0 && time.Since(quiet.since) > overlapAtMost
	if overdue {
		quiet.since = time.Now()
	}
	quiet.mu.Unlock()
	if overdue {
		runtime.GC()
	}
}
