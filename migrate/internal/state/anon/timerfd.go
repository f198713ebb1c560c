package anon

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/parasite"
)

// tfdIOCSetTicks is TFD_IOC_SET_TICKS (include/uapi/linux/timerfd.h).
const tfdIOCSetTicks = 0x40085400

// TimerFile handles timerfd_create(2).
var TimerFile = kind.File{
	Dump: func(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) (err error) {
		if f.Timer, err = dumpTimerFD(d.TreeDump, o); err != nil {
			return err
		}
		if t := f.Timer; isDisarmed(t) {
			dumpedTimers(d).disarmed = append(dumpedTimers(d).disarmed, o)
		} else if t.Flags&unix.TFD_TIMER_CANCEL_ON_SET != 0 && t.Ticks > 0 && t.Value > 0 && t.Interval == 0 && !d.Inspect {
			// It has not expired, so this is how the kernel says that the clock was set. It does not say it twice.
			return fmt.Errorf("%w: the program has an unread clock change notification (%v)", kind.ErrTryAgain, o)
		}
		return nil
	},
	Open: func(_ *kind.TreeRestore, f *image.File) (int, error) {
		fd, err := unix.TimerfdCreate(f.Timer.Clock, unix.TFD_CLOEXEC)
		return kind.Flagged(f, fd, err)
	},
	Connect: func(r *kind.ProcessRestore, f *image.File, fd int) error {
		own, err := kind.Duplicate(r.Process.PID, fd)
		if err != nil {
			return err
		}
		defer unix.Close(own)
		if f.Timer.Value != 0 && f.Timer.Flags&task.TimerAbsolute == 0 {
			return armRelative(r, f.Timer, own)
		}
		ticks, err := armTimerFD(r, f.Timer, fd)
		if err != nil || ticks == 0 {
			return err
		}
		return setTicks(own, ticks)
	},
}

// timerDump collects the timers of an image that must be read again.
type timerDump struct {
	disarmed []*kind.OpenFile // timers that appear disarmed
}

var dumpedTimers = kind.PerImage(kind.Zero[timerDump])

// dumpTimerFD reads one, as of when the clocks were read.
func dumpTimerFD(d *kind.TreeDump, o *kind.OpenFile) (*image.TimerFD, error) {
	fd, err := o.Duplicate()
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	return readTimerFD(d, fd, func() (*procfs.FDInfo, error) {
		err := o.Inspect()
		return &o.Info, err
	})
}

// RecheckTimers looks again at what seemed to be disarmed: a timer that was due has expired by
// now.
func RecheckTimers(d *kind.TreeDump) error {
	all := dumpedTimers(d).disarmed
	dumpedTimers(d).disarmed = nil
	for _, o := range all {
		before := d.Image.Files[o.Index].Timer
		t, err := dumpTimerFD(d, o)
		if err != nil {
			return fmt.Errorf("%v: %w", o, err)
		}
		if isDisarmed(t) && t.Ticks > before.Ticks {
			t.Value = task.LeftThen(d, t.Clock, 1) // it is due again
		}
		d.Image.Files[o.Index].Timer = t
	}
	return nil
}

// readTimerFD reads one that goes on. A periodic timer that has expired stands still until
// somebody asks (timerfd_get_remaining, fs/timerfd.c). Asking counts what it has missed among
// its ticks, which are in fdinfo alone: if they are the same before and after, it has not expired
// in between.
func readTimerFD(d *kind.TreeDump, fd int, look func() (*procfs.FDInfo, error)) (*image.TimerFD, error) {
	const tries = 10 // a period may be shorter than what this takes
	before, err := ticksOf(look)
	if err != nil {
		return nil, err
	}
	for try := 1; ; try++ {
		var left unix.ItimerSpec
		var value int64
		err := kind.Promptly(func() error {
			err := unix.TimerfdGettime(fd, &left)
			value = task.LeftThen(d, before.Clock, left.Value.Nano())
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("reading its remaining time: %w", err)
		}
		t, err := ticksOf(look)
		if err != nil {
			return nil, err
		}
		if t.Ticks == before.Ticks || try == tries {
			t.Value, t.Interval = value, left.Interval.Nano()
			return t, nil
		}
		before = t
	}
}

// ticksOf reads what fdinfo tells.
func ticksOf(look func() (*procfs.FDInfo, error)) (*image.TimerFD, error) {
	info, err := look()
	if err != nil {
		return nil, err
	}
	return parseTimerFD(info)
}

// isDisarmed reports a timer of which nothing is left, as of one that is due, too, until the
// late interrupt has come.
func isDisarmed(t *image.TimerFD) bool { return t.Value == 0 && (t.Ticks == 0 || t.Interval != 0) }

// armTimerFD sets an absolute or disarmed timer, in the shell: its time namespace counts. It returns the ticks that
// are to be set then.
func armTimerFD(r *kind.ProcessRestore, t *image.TimerFD, fd int) (ticks uint64, err error) {
	if t.Value == 0 && t.Interval == 0 && t.Flags == 0 {
		return t.Ticks, nil
	}
	passed, err := r.Passed()
	if err != nil {
		return 0, err
	}
	value, flags := task.Expiry(r, t.Clock, t.Value, passed)
	if task.IsRealtime(t.Clock) && t.Flags&task.TimerAbsolute != 0 { // it expires by the clock, also if that is set
		value, flags = task.Later(r.Image.Clocks.Realtime, t.Value), task.TimerAbsolute
	}
	if t.Value == 0 { // disarmed, or expired for good; it may still tell that the clock was set
		value, ticks, flags = 0, t.Ticks, uintptr(t.Flags&task.TimerAbsolute)
	} else {
		value, ticks = countedFrom(value, t)
	}
	var abi task.ItimerspecABI
	abi.Value.Sec, abi.Value.Nsec = value/1e9, value%1e9
	abi.Interval.Sec, abi.Interval.Nsec = t.Interval/1e9, t.Interval%1e9
	b := r.Batch()
	b.Call(unix.SYS_TIMERFD_SETTIME, uintptr(fd), flags|uintptr(t.Flags&unix.TFD_TIMER_CANCEL_ON_SET), parasite.Struct(b, &abi), 0)
	return ticks, b.RunAll(r.Ctx)
}

// countedFrom is when a timer that expires next at this time has expired first of the times
// that nobody has read, if it is periodic: set to that, it counts them by itself, and those that
// pass until the program runs. Otherwise it has ticks to be set.
func countedFrom(expiry int64, t *image.TimerFD) (first int64, ticks uint64) {
	if t.Interval == 0 || t.Ticks >= uint64(max(expiry, 0)/t.Interval) {
		return expiry, t.Ticks
	}
	return expiry - int64(t.Ticks)*t.Interval, 0
}

// countedUntil is how long a timer that is to be set to value still goes, in its beat, and its
// ticks, after it has stood still for passed nanoseconds.
func countedUntil(passed, value int64, t *image.TimerFD) (left int64, ticks uint64) {
	if t.Interval == 0 || passed < t.Value {
		return value, t.Ticks
	}
	missed := (passed-t.Value)/t.Interval + 1
	return t.Value + missed*t.Interval - passed, t.Ticks + uint64(missed)
}

// parseTimerFD reads
//
//	clockid: 0
//	ticks: 0
//	settime flags: 01
//
// The times are asked for elsewhere.
func parseTimerFD(info *procfs.FDInfo) (*image.TimerFD, error) {
	var t image.TimerFD
	var errs []error
	number := func(name string, base int) int64 {
		text, _ := info.Value(name)
		n, err := strconv.ParseInt(strings.TrimPrefix(text, "flags: "), base, 64)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s in fdinfo: %w", name, err))
		}
		return n
	}
	t.Clock = int(number("clockid", 10))
	t.Ticks = uint64(number("ticks", 10))
	t.Flags = int(number("settime", 8))
	return &t, errors.Join(errs...)
}

// SignalFile handles signalfd(2). It has no state but its mask: what is pending is
// pending for the process.
var SignalFile = kind.File{
	Dump: func(_ *kind.ProcessDump, o *kind.OpenFile, f *image.File) error {
		text, ok := o.Info.Value("sigmask")
		if !ok {
			return errors.New("no mask in fdinfo")
		}
		var err error
		f.SignalMask, err = strconv.ParseUint(text, 16, 64)
		return err
	},
	Open: func(_ *kind.TreeRestore, f *image.File) (int, error) {
		var set unix.Sigset_t
		set.Val[0] = f.SignalMask
		fd, err := unix.Signalfd(-1, &set, unix.SFD_CLOEXEC)
		return kind.Flagged(f, fd, err)
	},
}
