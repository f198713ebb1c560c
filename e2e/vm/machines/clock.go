package machines

import (
	"fmt"
	"os"
	"time"
)

// An emulated processor is some fifty times slower than a real one. In real time, timers alone keep it half busy, and
// a migration then makes the daemons miss their deadlines and retry. So libfaketime slows down all clocks that QEMU sees.
const (
	clockRate = 0.25
	faketime  = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1"
)

// slowClock returns the environment of a QEMU that starts now. All boots in a network agree on the time.
func (n *Network) slowClock() ([]string, error) {
	if _, err := os.Stat(faketime); err != nil {
		return nil, fmt.Errorf("the machines need libfaketime: %w", err)
	}
	behind := time.Since(n.created).Seconds() * (1 - clockRate)
	return append(os.Environ(), "LD_PRELOAD="+faketime, fmt.Sprintf("FAKETIME=-%.0f x%g", behind, clockRate)), nil
}
