package anon

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// EventFile handles eventfd(2).
var EventFile = kind.File{
	Dump: func(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) error {
		if o.Facts != nil && o.Facts.IsEvent {
			f.Event = &image.Event{Count: o.Facts.Count, Semaphore: o.Facts.Semaphore}
			return nil
		}
		text, ok := o.Info.Value("eventfd-count")
		if !ok {
			return errors.New("no count in fdinfo")
		}
		count, err := strconv.ParseUint(text, 16, 64)
		if err != nil {
			return fmt.Errorf("count %q: %w", text, err)
		}
		f.Event = &image.Event{Count: count}
		if text, ok := o.Info.Value("eventfd-semaphore"); ok {
			f.Event.Semaphore = text == "1"
			return nil
		}
		// Before Linux 6.5 it does not say.
		if d.Inspect {
			return nil
		}
		fd, err := o.Duplicate()
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		if f.Event.Semaphore, err = d.Readers.Pending.IsSemaphore(fd); err != nil {
			// What is moved stands still, so to try it and put it back disturbs nobody, unless this agent dies in between.
			f.Event.Semaphore, err = isSemaphore(fd, count)
		}
		return err
	},
	Open: func(_ *kind.TreeRestore, f *image.File) (int, error) {
		flags := unix.EFD_CLOEXEC
		if f.Event.Semaphore {
			flags |= unix.EFD_SEMAPHORE
		}
		fd, err := unix.Eventfd(0, flags)
		if err != nil {
			return 0, err
		}
		if err := addEvents(fd, f.Event.Count); err != nil {
			return 0, errors.Join(err, unix.Close(fd))
		}
		return kind.Flagged(f, fd, nil)
	},
}

// isSemaphore finds out whether reading takes one or all. Afterwards the count
// is what it was.
func isSemaphore(fd int, count uint64) (bool, error) {
	added := uint64(0)
	if count < 2 {
		added = 2 - count
	}
	if err := addEvents(fd, added); err != nil {
		return false, err
	}
	raw := make([]byte, 8)
	if _, err := unix.Read(fd, raw); err != nil {
		return false, fmt.Errorf("reading an eventfd: %w", err)
	}
	if got := binary.NativeEndian.Uint64(raw); got != 1 {
		return false, addEvents(fd, count)
	}
	for range added - min(added, 1) { // what was added, less what was read
		if _, err := unix.Read(fd, raw); err != nil {
			return true, fmt.Errorf("reading an eventfd: %w", err)
		}
	}
	if added == 0 {
		return true, addEvents(fd, 1)
	}
	return true, nil
}

func addEvents(fd int, n uint64) error {
	if n == 0 {
		return nil
	}
	if _, err := unix.Write(fd, binary.NativeEndian.AppendUint64(nil, n)); err != nil {
		return fmt.Errorf("adding %d to an eventfd: %w", n, err)
	}
	return nil
}
