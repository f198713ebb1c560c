package testenv

import (
	"fmt"
	"os"
	"runtime"
	"time"
)

// Stretch lengthens a timeout in proportion to the machine's load. It is for the
// few timeouts that a test must wait out, such as a Raft election, and that
// therefore cannot be as long as [Timeout].
func Stretch(d time.Duration) time.Duration {
	const maxFactor = 8
	var load float64
	text, _ := os.ReadFile("/proc/loadavg") // without it, the machine counts as idle
	_, _ = fmt.Sscan(string(text), &load)
	return time.Duration(float64(d) * min(max(load/float64(2*runtime.NumCPU()), 1), maxFactor))
}
