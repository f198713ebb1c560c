package kind

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// ReadClocks notes what time it is for the tree.
func (d *TreeDump) ReadClocks(pid int) (err error) {
	d.Image.Clocks, d.ClocksRead, err = clocksAt(pid)
	return err
}

// KernelUptime is CLOCK_MONOTONIC of the initial time namespace.
func KernelUptime() (time.Duration, error) {
	var now unix.Timespec
	ours, err := ownOffsets()
	err = errors.Join(err, unix.ClockGettime(unix.CLOCK_MONOTONIC, &now))
	return time.Duration(now.Nano() - ours.monotonic), err
}

// ClocksOf reads the clocks as process pid sees them (time_namespaces(7)).
func ClocksOf(pid int) (image.Clocks, error) {
	clocks, _, err := clocksAt(pid)
	return clocks, err
}

// clocksAt tells, too, when that was. That is just before: timers expire so much too late, and none may expire too early.
func clocksAt(pid int) (_ image.Clocks, at time.Time, _ error) {
	theirs, err := readOffsets(pid)
	if err != nil {
		return image.Clocks{}, at, err
	}
	ours, err := ownOffsets()
	if err != nil {
		return image.Clocks{}, at, err
	}
	var now [3]unix.Timespec
	err = Promptly(func() error {
		at = time.Now()
		return errors.Join(unix.ClockGettime(unix.CLOCK_REALTIME, &now[0]), unix.ClockGettime(unix.CLOCK_MONOTONIC, &now[1]), unix.ClockGettime(unix.CLOCK_BOOTTIME, &now[2]))
	})
	return image.Clocks{
		Realtime:  now[0].Nano(),
		Monotonic: now[1].Nano() - ours.monotonic + theirs.monotonic,
		Boottime:  now[2].Nano() - ours.boottime + theirs.boottime,
	}, at, err
}

// Promptly repeats readings that are to be of one instant, a few times, if somebody else had the processor in between.
func Promptly(read func() error) error {
	const tries, instant = 10, 100 * time.Microsecond
	for try := 1; ; try++ {
		began := time.Now()
		if err := read(); err != nil || time.Since(began) < instant || try == tries {
			return err
		}
	}
}

// clockOffsets are what a time namespace adds to the clocks of the initial
// one, in nanoseconds.
type clockOffsets struct{ monotonic, boottime int64 }

// ownOffsets cannot change.
var ownOffsets = sync.OnceValues(func() (clockOffsets, error) { return readOffsets(os.Getpid()) })

// readOffsets reads /proc/PID/timens_offsets: those of the namespace for the
// process's children, which is its own unless it has called unshare(2).
func readOffsets(pid int) (clockOffsets, error) {
	path := procfs.Process{PID: pid}.Path("timens_offsets")
	text, err := procfs.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		if _, err := os.Stat(fmt.Sprintf("/proc/%d", pid)); err != nil {
			return clockOffsets{}, err
		}
		return clockOffsets{}, nil // a kernel without time namespaces
	}
	if err != nil {
		return clockOffsets{}, err
	}
	offsets, err := parseOffsets(string(text))
	if err != nil {
		return offsets, fmt.Errorf("reading %s: %w", path, err)
	}
	return offsets, nil
}

// parseOffsets parses lines like "monotonic   1000   0": seconds, nanoseconds.
func parseOffsets(text string) (clockOffsets, error) {
	var o clockOffsets
	for line := range strings.Lines(text) {
		words := strings.Fields(line)
		if len(words) != 3 {
			return o, fmt.Errorf("line %q", line)
		}
		seconds, err1 := strconv.ParseInt(words[1], 10, 64)
		nanoseconds, err2 := strconv.ParseInt(words[2], 10, 64)
		if err := errors.Join(err1, err2); err != nil {
			return o, fmt.Errorf("line %q: %w", line, err)
		}
		const most = 1 << 33 // some 270 years
		if max(seconds, -seconds) > most || nanoseconds < 0 || nanoseconds >= 1e9 {
			return o, fmt.Errorf("line %q: clock offset out of range", line)
		}
		switch words[0] {
		case "monotonic":
			o.monotonic = seconds*1e9 + nanoseconds
		case "boottime":
			o.boottime = seconds*1e9 + nanoseconds
		}
	}
	return o, nil
}

// OffsetsFor is what to write into timens_offsets of a process whose children
// are to see the clocks as wanted shows them at this moment.
func OffsetsFor(wanted image.Clocks) (string, error) {
	ours, err := ownOffsets()
	if err != nil {
		return "", err
	}
	now, err := ClocksOf(os.Getpid())
	if err != nil {
		return "", err
	}
	return clockOffsets{ours.monotonic + wanted.Monotonic - now.Monotonic, ours.boottime + wanted.Boottime - now.Boottime}.String(), nil
}

// ClockSkew returns how far the clocks of a process are ahead of another's, or nil if they are the same.
func ClockSkew(pid, other int) (skew *image.Clocks, err error) {
	a, err1 := readOffsets(pid)
	b, err2 := readOffsets(other)
	if a != b {
		skew = &image.Clocks{Monotonic: a.monotonic - b.monotonic, Boottime: a.boottime - b.boottime}
	}
	return skew, errors.Join(err1, err2)
}

// SkewedOffsets is [OffsetsFor] for clocks that are ahead of those of a process.
func SkewedOffsets(pid int, skew *image.Clocks) (string, error) {
	o, err := readOffsets(pid)
	return clockOffsets{o.monotonic + skew.Monotonic, o.boottime + skew.Boottime}.String(), err
}

func (o clockOffsets) String() string {
	line := func(clock string, offset int64) string {
		seconds, nanoseconds := offset/1e9, offset%1e9
		if nanoseconds < 0 {
			seconds, nanoseconds = seconds-1, nanoseconds+1e9
		}
		return fmt.Sprintf("%s %d %d\n", clock, seconds, nanoseconds)
	}
	return line("monotonic", o.monotonic) + line("boottime", o.boottime)
}
