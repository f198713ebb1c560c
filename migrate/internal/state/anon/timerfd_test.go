package anon

import (
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// A timer that is due looks like one that is disarmed, until it has expired: none may be taken
// for it, and one that expires once may not do so twice.
func TestTimerThatIsDue(t *testing.T) {
	const period = 300 * time.Microsecond
	for _, tt := range []struct {
		name     string
		interval time.Duration
	}{{"periodic", period}, {"once", 0}} {
		t.Run(tt.name, func(t *testing.T) {
			fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
			if err != nil {
				t.Fatal(err)
			}
			defer unix.Close(fd)
			for range 3000 {
				setTimerFD(t, fd, period, tt.interval)
				seen := time.Now()
				d := &kind.ProcessDump{TreeDump: &kind.TreeDump{ClocksRead: seen, Image: &image.Image{Files: make([]image.File, 1)}}}
				o := &kind.OpenFile{PID: unix.Getpid(), FD: fd}
				f := &d.Image.Files[0]
				for time.Since(seen) < period-10*time.Microsecond {
				}
				if err := TimerFile.Dump(d, o, f); err != nil {
					t.Fatal(err)
				}
				if isDisarmed(f.Timer) {
					awaitTick(t, o, f.Timer.Ticks)
				}
				if err := RecheckTimers(d.TreeDump); err != nil {
					t.Fatal(err)
				}
				switch at := *f.Timer; {
				case at.Value == 0 && (at.Ticks == 0 || at.Interval != 0):
					t.Fatalf("%+v: the timer is lost", at)
				case at.Interval == 0 && at.Value != 0 && at.Ticks != 0:
					t.Fatalf("%+v: it would expire twice", at)
				}
			}
		})
	}
}

// awaitTick waits for the interrupt that is late. If it came while the ticks were read, a periodic timer
// stands still until it is asked for its time.
func awaitTick(t *testing.T, o *kind.OpenFile, ticks uint64) {
	t.Helper()
	for begun := time.Now(); ; {
		var left unix.ItimerSpec
		if err := unix.TimerfdGettime(o.FD, &left); err != nil {
			t.Fatal(err)
		}
		info, err := procfs.Process{PID: o.PID}.FDInfo(o.FD)
		if err != nil {
			t.Fatal(err)
		}
		switch now, err := parseTimerFD(&info); {
		case err != nil:
			t.Fatal(err)
		case now.Ticks > ticks || left.Value.Nano() > 0:
			return
		case time.Since(begun) > testenv.Timeout:
			t.Fatalf("%+v: it does not expire", now)
		}
	}
}

func setTimerFD(t *testing.T, fd int, value, interval time.Duration) {
	t.Helper()
	ts := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(value)), Interval: unix.NsecToTimespec(int64(interval))}
	if err := unix.TimerfdSettime(fd, 0, &ts, nil); err != nil {
		t.Fatal(err)
	}
}

// A periodic timer may expire while it is read, and be missed for long: what is told of it
// belongs together.
func TestTimerThatExpiresWhileItIsRead(t *testing.T) {
	const period = 20 * time.Millisecond
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	now := func() int64 {
		var ts unix.Timespec
		if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts); err != nil {
			t.Fatal(err)
		}
		return ts.Nano()
	}
	for stalled := range 3 { // the look that takes long
		first := now() + int64(period)
		ts := unix.ItimerSpec{Value: unix.NsecToTimespec(first), Interval: unix.NsecToTimespec(int64(period))}
		if err := unix.TimerfdSettime(fd, unix.TFD_TIMER_ABSTIME, &ts, nil); err != nil {
			t.Fatal(err)
		}
		before := now()
		d := &kind.TreeDump{ClocksRead: time.Now()}
		after := now()
		var begun, ended, endedBefore int64 // of the last look, and of the one before
		looks := 0
		timer, err := readTimerFD(d, fd, func() (*procfs.FDInfo, error) {
			begun, endedBefore = now(), ended
			for looks == stalled && now() < begun+int64(period)*6/5 {
			}
			looks++
			info, err := procfs.Process{PID: unix.Getpid()}.FDInfo(fd)
			ended = now()
			return &info, err
		})
		if err != nil {
			t.Fatal(err)
		}
		next := first + int64(timer.Ticks)*int64(period)
		if early := next - (after + timer.Value); early > 0 {
			t.Errorf("look %d stalled: %d ticks, and the next %v early", stalled, timer.Ticks, time.Duration(early))
		}
		if late := before + timer.Value - next - (begun - endedBefore); late > 0 {
			t.Errorf("look %d stalled: %d ticks, and the next %v late", stalled, timer.Ticks, time.Duration(late))
		}
	}
}

// A timer with ticks that nobody has read keeps its beat, and has all of them; so does one that
// is due during the move.
func TestTicksOverAMove(t *testing.T) {
	const now = 1000
	for _, tt := range []struct {
		name         string
		timer        image.TimerFD
		value        int64
		ticks        uint64
		passed       int64
		left         int64
		ticksByClock uint64 // of the day
	}{
		{name: "disarmed by itself", timer: image.TimerFD{Value: 30, Ticks: 1}, value: now + 30, ticks: 1, passed: 20, left: 10, ticksByClock: 1},
		{name: "without ticks", timer: image.TimerFD{Value: 30, Interval: 100}, value: now + 30, passed: 20, left: 10},
		{name: "with ticks", timer: image.TimerFD{Value: 30, Interval: 100, Ticks: 4}, value: now + 30 - 400, passed: 20, left: 10, ticksByClock: 4},
		{name: "that expires", timer: image.TimerFD{Value: 30, Interval: 100, Ticks: 4}, value: now + 30 - 400, passed: 250, left: 80, ticksByClock: 7},
		{name: "that expires just then", timer: image.TimerFD{Value: 30, Interval: 100}, value: now + 30, passed: 130, left: 100, ticksByClock: 2},
		{name: "more than the clock has had time for", timer: image.TimerFD{Value: 30, Interval: 100, Ticks: 11}, value: now + 30, ticks: 11, passed: 20, left: 10, ticksByClock: 11},
		{name: "more than fit", timer: image.TimerFD{Value: 30, Interval: 100, Ticks: 1 << 63}, value: now + 30, ticks: 1 << 63, passed: 20, left: 10, ticksByClock: 1 << 63},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if value, ticks := countedFrom(now+tt.timer.Value, &tt.timer); value != tt.value || ticks != tt.ticks {
				t.Errorf("expires first at %d with %d ticks, want %d with %d", value, ticks, tt.value, tt.ticks)
			}
			if left, ticks := countedUntil(tt.passed, max(tt.timer.Value-tt.passed, 1), &tt.timer); left != tt.left || ticks != tt.ticksByClock {
				t.Errorf("by the clock of the day %d are left with %d ticks, want %d with %d", left, ticks, tt.left, tt.ticksByClock)
			}
		})
	}
}

// What is left of a timer counts from when the clocks were read.
func TestTimerCountsFromTheClocks(t *testing.T) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	before := time.Now()
	setTimerFD(t, fd, time.Hour, 0)
	after := time.Now()
	read := after.Add(-time.Minute) // the clocks
	timer, err := dumpTimerFD(&kind.TreeDump{ClocksRead: read}, &kind.OpenFile{PID: unix.Getpid(), FD: fd})
	if err != nil {
		t.Fatal(err)
	}
	then, now := read.Add(time.Duration(timer.Value)), time.Now()
	if early := before.Add(time.Hour).Sub(then); early > 0 {
		t.Errorf("it would expire %v too early", early)
	}
	if late := then.Sub(now.Add(time.Hour)); late > 0 {
		t.Errorf("it would expire %v too late", late)
	}
}
