package pidspace

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
)

const (
	lastFile  = "/proc/sys/kernel/ns_last_pid"
	limitFile = "/proc/sys/kernel/pid_max"
)

// Limit returns kernel.pid_max, which is one above the highest ID.
func Limit() (int, error) { return read(limitFile) }

func read(file string) (int, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return 0, err
	}
	n, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		return 0, fmt.Errorf("reading %s: %w", file, err)
	}
	return n, nil
}

// advance sets the counter to the result of next, and returns that.
func advance(next func(last, limit int) int) (int, error) {
	last, err := read(lastFile)
	if err != nil {
		return 0, err
	}
	limit, err := Limit()
	if err != nil {
		return 0, err
	}
	to := next(last, limit)
	if to == last {
		return last, nil
	}
	return to, os.WriteFile(lastFile, []byte(strconv.Itoa(to)), 0)
}

// Randomize advances the counter to a random value, and returns it. The value must differ between two boots of one
// host too, because a process that left before a reboot may return after it.
func Randomize() (int, error) { return advance(randomStart) }

// randomStart leaves out the lowest sixteenth of the IDs, which hosts without an offset use, and the highest, which
// would soon wrap around to them. It never goes back, which would reuse recent IDs.
func randomStart(last, limit int) int {
	low, high := max(last, limit/16), limit-limit/16
	if low >= high {
		return last
	}
	return low + rand.IntN(high-low)
}

// Distant returns a random ID that is at least a quarter of all IDs away from the counter, and the limit.
// The kernel will not hand out that ID or its successors soon.
func Distant() (id, limit int, err error) {
	last, err := read(lastFile)
	if err != nil {
		return 0, 0, err
	}
	if limit, err = Limit(); err != nil {
		return 0, 0, err
	}
	return distantFrom(last, limit), limit, nil
}

func distantFrom(last, limit int) int { return (last + limit/4 + rand.IntN(limit/2)) % limit }

// margin is the number of processes and threads that may start between a reservation and the restore.
const margin = 2048

// Avoid advances the counter past IDs that the kernel would soon hand out. It leaves a gap behind them,
// because a tree that forks during its migration gets the IDs that follow its own.
func Avoid(ids []int) error {
	_, err := advance(func(last, limit int) int { return pastIDs(ids, last, limit) })
	return err
}

func pastIDs(ids []int, last, limit int) int {
	first := last
	for _, id := range slices.Sorted(slices.Values(ids)) {
		if first < id && id <= last+margin && id < limit {
			last = min(id+margin, limit-1)
		}
	}
	return last
}
