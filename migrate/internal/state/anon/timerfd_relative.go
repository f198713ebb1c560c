package anon

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// armRelative arms a timer without TFD_TIMER_ABSTIME, because fdinfo shows the flags of the last timerfd_settime(2). The
// time between reading the clock and setting the timer delays it, so the agent makes the call itself, on its descriptor fd.
func armRelative(r *kind.ProcessRestore, t *image.TimerFD, fd int) error {
	var passed int64
	var read time.Time
	err := kind.Promptly(func() (err error) {
		passed, err = r.Passed()
		read = time.Now()
		return err
	})
	if err != nil {
		return err
	}
	return kind.Promptly(func() error {
		const tries = 10 // the period may be shorter than the two calls
		for try := 1; ; try++ {
			began := time.Now()
			now := passed + int64(began.Sub(read))
			value, ticks := countedUntil(now, max(t.Value-now, 1), t)
			spec := unix.ItimerSpec{Value: unix.NsecToTimespec(value), Interval: unix.NsecToTimespec(t.Interval)}
			if err := unix.TimerfdSettime(fd, t.Flags&unix.TFD_TIMER_CANCEL_ON_SET, &spec, nil); err != nil {
				return fmt.Errorf("arming a timerfd: %w", err)
			}
			if ticks == 0 {
				return nil
			}
			// This overwrites an expiration since the previous call.
			if err := setTicks(fd, ticks); err != nil || int64(time.Since(began)) < value || try == tries {
				return err
			}
		}
	})
}

func setTicks(fd int, ticks uint64) error {
	if err := kind.IoctlSet(fd, tfdIOCSetTicks, &ticks); err != nil {
		return fmt.Errorf("setting the ticks of a timerfd: %w", err)
	}
	return nil
}
