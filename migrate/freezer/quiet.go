package freezer

import (
	"runtime/debug"
	"sync"
	"time"
)

// quiet counts those who want no garbage collection at this moment.
var quiet struct {
	mu      sync.Mutex
	wanted  int
	percent int // what to set it back to
}

// KeepQuiet turns garbage collection off until the returned function is called:
// a freeze is too short for it. One that hangs does not keep it off for longer than most.
func KeepQuiet(most time.Duration) (stop func()) {
	quiet.mu.Lock()
	defer quiet.mu.Unlock()
	if quiet.wanted == 0 {
		quiet.percent = debug.SetGCPercent(-1)
	}
	quiet.wanted++
	stop = sync.OnceFunc(func() {
		quiet.mu.Lock()
		defer quiet.mu.Unlock()
		if quiet.wanted--; quiet.wanted == 0 {
			debug.SetGCPercent(quiet.percent)
		}
	})
	time.AfterFunc(most, stop)
	return stop
}
