package inotify

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// maxCapacity is how many events of junk are made at most: it takes a microsecond or two for each.
const maxCapacity = 1 << 17

// Capacity is how many events a new instance holds. The error says that they are too many for Overflow and Refill.
func Capacity() (int, error) {
	text, err := os.ReadFile("/proc/sys/fs/inotify/max_queued_events")
	if err != nil {
		return 0, err
	}
	most, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err == nil && most > maxCapacity {
		err = fmt.Errorf("fs.inotify.max_queued_events is %d, more than the supported %d", most, maxCapacity)
	}
	return most, err
}

// Unread is how many bytes of events an instance has.
func Unread(fd int) (int, error) {
	n, err := unix.IoctlGetInt(fd, unix.TIOCINQ)
	if err != nil {
		return 0, fmt.Errorf("reading the size of the event queue: %w", err)
	}
	return n, nil
}

// CountFrom has the next watch get a number, or the first one above it that is free.
func CountFrom(fd, number int) error {
	const setNextWD = 0x40044900 // INOTIFY_IOC_SETNEXTWD (include/uapi/linux/inotify.h)
	if err := unix.IoctlSetInt(fd, setNextWD, number); err != nil {
		return fmt.Errorf("setting the next watch descriptor to %d: %w", number, err)
	}
	return nil
}

// Watch makes a watch with its number, or changes the mask of that.
func Watch(fd int, w image.InotifyWatch) error {
	w.Mask |= unix.IN_DONT_FOLLOW
	return WatchTarget(fd, w)
}

// WatchTarget is like [Watch], but follows a symbolic link at the end of the path.
func WatchTarget(fd int, w image.InotifyWatch) error {
	if err := CountFrom(fd, w.Number); err != nil {
		return err
	}
	got, err := unix.InotifyAddWatch(fd, w.Path, w.Mask)
	if err == nil && got != w.Number {
		err = fmt.Errorf("got watch descriptor %d, expected %d", got, w.Number)
	}
	return err
}

// Overflow leaves a new instance with the one event that says that others were lost (IN_Q_OVERFLOW).
func Overflow(fd int) error {
	junk, err := flood(fd)
	if err != nil {
		return err
	}
	return errors.Join(discard(fd, junk), mustHave(fd, make([]image.InotifyEvent, 1)))
}

// Refill leaves a new instance with these events, and no watch. The two of a rename have another cookie in common. It fails for
// what cannot be acted out, as IN_UNMOUNT, and the instance is of no use then. The caller needs CAP_SYS_ADMIN.
func Refill(fd int, events []image.InotifyEvent) error {
	junk, err := flood(fd)
	if err != nil {
		return err
	}
	if len(events) >= junk {
		return fmt.Errorf("%d events exceed fs.inotify.max_queued_events", len(events))
	}
	if err := discard(fd, len(events)+1); err != nil {
		return err
	}
	if err := actOut(fd, events); err != nil {
		return err
	}
	return errors.Join(discard(fd, junk-len(events)), mustHave(fd, events))
}

// flood fills the queue with so many events without names, behind which it says that it has overflowed.
func flood(fd int) (junk int, err error) {
	if junk, err = Capacity(); err != nil {
		return 0, err
	}
	file, err := unix.MemfdCreate("events", unix.MFD_CLOEXEC)
	if err != nil {
		return 0, err
	}
	defer unix.Close(file)
	number, err := unix.InotifyAddWatch(fd, pathOf(file), unix.IN_ATTRIB|unix.IN_MODIFY)
	for i := 0; i <= junk && err == nil; i++ { // two of the same kind would count as one
		if i%2 == 0 {
			err = unix.Fchmod(file, 0o600)
		} else {
			err = unix.Ftruncate(file, int64(i))
		}
	}
	if err == nil {
		_, err = unix.InotifyRmWatch(fd, uint32(number))
	}
	return junk, err
}

func pathOf(fd int) string { return "/proc/self/fd/" + strconv.Itoa(fd) }

// discard reads so many events without names.
func discard(fd, events int) error {
	for left := make([]byte, events*unix.SizeofInotifyEvent); len(left) > 0; {
		n, err := unix.Read(fd, left)
		if err != nil {
			return err
		}
		left = left[n:]
	}
	return nil
}

// mustHave compares how much there is to read.
func mustHave(fd int, events []image.InotifyEvent) error {
	const unit = unix.SizeofInotifyEvent
	wanted := len(events) * unit
	for _, e := range events {
		if e.Name != "" {
			wanted += (len(e.Name) + unit) / unit * unit
		}
	}
	has, err := Unread(fd)
	if err == nil && has != wanted {
		err = fmt.Errorf("%d bytes of events are queued, expected %d", has, wanted)
	}
	return err
}
