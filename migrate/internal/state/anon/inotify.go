package anon

import (
	"errors"
	"fmt"
	"path"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/inotify"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/rights"
)

// InotifyFile handles inotify(7). Watches are made again on the same paths with the same numbers, and unread events are there again. Where
// that cannot be, the program is told that some were lost: it has to look for itself then.
var InotifyFile = kind.File{
	Dump: func(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) error {
		f.Inotify = &image.Inotify{}
		for _, line := range o.Info.Lines {
			if line.Name != "inotify" {
				continue
			}
			w, watched, err := parseInotifyWatch(line.Value)
			if err != nil {
				return err
			}
			if w.Path = watched.locate(d.TreeDump); w.Path == "" {
				noteUnlinked(d.TreeDump, o, f.Inotify, w, watched)
				continue
			}
			f.Inotify.Watches = append(f.Inotify.Watches, w)
		}
		slices.SortFunc(f.Inotify.Watches, func(a, b image.InotifyWatch) int { return a.Number - b.Number })
		fd, err := o.Duplicate()
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		f.Inotify.Next = d.Readers.Pending.NextWatch(fd)
		if err := readEvents(d.TreeDump, fd, f.Inotify); err != nil {
			return err
		}
		if f.Inotify.Missed && !d.Inspect && !d.Last {
			return fmt.Errorf("inotify descriptor %d has unread events: %w", o.FD, kind.ErrTryAgain)
		}
		if _, watches := o.Info.Value("inotify"); watches {
			d.Warn(migrate.CodeDegraded, "", "%v (inotify) will miss events that occur while the process is frozen", o)
		}
		return nil
	},
	Check: func(c *kind.Check, f *image.File) {
		if f.Inotify.Missed || len(f.Inotify.Events) > 0 {
			if _, err := inotify.Capacity(); err != nil {
				c.Block(migrate.CodeDescriptor, "lower fs.inotify.max_queued_events on the destination, or try again after the program has read its events", "cannot restore unread inotify events: %v", err)
			}
		}
		for _, w := range f.Inotify.Watches {
			if w.Holder == nil {
				mustHaveWatched(c, w.Path, "inotify")
			}
		}
	},
	Open: func(r *kind.TreeRestore, f *image.File) (int, error) {
		fd, err := newInotify(r.Rights, f.Inotify)
		if err == nil && !watchesLater(r.Image) {
			if err = r.Rights.Do(func() error { return errors.Join(addWatches(fd, f.Inotify)...) }); err != nil {
				unix.Close(fd)
			}
		}
		return kind.Flagged(f, fd, err)
	},
}

// addWatches makes them, and may be repeated. The program's next one has no number that it is still to hear of.
func addWatches(fd int, in *image.Inotify) (failed []error) {
	for _, w := range in.Watches {
		if w.Holder != nil {
			continue // see UnlinkedWatch
		}
		if err := addWatch(fd, w); err != nil {
			failed = append(failed, fmt.Errorf("watching %s: %w", w.Path, err))
		}
	}
	if in.Next == 0 {
		return failed
	}
	if err := inotify.CountFrom(fd, in.Next); err != nil {
		failed = append(failed, err)
	}
	return failed
}

// addWatch follows no link of /proc, which would lead to what the agent has open, whoever it acts as.
func addWatch(fd int, w image.InotifyWatch) error {
	dir, err := unix.Openat2(unix.AT_FDCWD, path.Dir(w.Path), &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_MAGICLINKS})
	if err != nil {
		return err
	}
	defer unix.Close(dir)
	w.Path = fmt.Sprintf("/proc/self/fd/%d/%s", dir, path.Base(w.Path))
	return inotify.Watch(fd, w)
}

// readEvents reads those of an instance as they are now.
func readEvents(d *kind.TreeDump, fd int, in *image.Inotify) error {
	if unread, err := inotify.Unread(fd); err != nil || unread == 0 {
		return err
	}
	var err error
	in.Events, err = d.Readers.Pending.Events(fd, image.MaxInotifyEvents+1)
	for _, e := range in.Events {
		if e.Mask == unix.IN_IGNORED { // since the watches were read
			in.Watches = slices.DeleteFunc(in.Watches, func(w image.InotifyWatch) bool { return w.Number == e.Watch })
		}
	}
	if in.Missed = err != nil || in.Validate() != nil; in.Missed {
		in.Events = nil
	}
	return nil
}

// NoteEvents adds to the image of a frozen tree those that have come since it was taken.
func NoteEvents(d *kind.TreeDump) error {
	for _, h := range kind.HeldFiles(d.Image, func(f *image.File) bool { return f.Kind == image.FileInotify && !f.Inotify.Missed }) {
		fd, err := h.Duplicate()
		if err != nil {
			return err
		}
		if err := errors.Join(readEvents(d, fd, h.Inotify), unix.Close(fd)); err != nil {
			return fmt.Errorf("%v: %w", h.Place, err)
		}
	}
	return nil
}

// newInotify makes an instance without watches. It counts among those of who makes it, and so do its watches (fs.inotify.max_user_watches).
func newInotify(user *rights.Limit, in *image.Inotify) (fd int, err error) {
	err = user.Do(func() error {
		fd, err = unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
		return err
	})
	switch {
	case err != nil:
	case in.Missed:
		if err := inotify.Overflow(fd); err != nil {
			return 0, errors.Join(fmt.Errorf("queuing an overflow event: %w", err), unix.Close(fd))
		}
	case len(in.Events) > 0 && inotify.Refill(fd, in.Events) != nil:
		unix.Close(fd)
		return newInotify(user, &image.Inotify{Missed: true})
	}
	return fd, err
}

// parseInotifyWatch reads
//
//	wd:3 ino:9e7e sdev:800013 mask:800afce ignored_mask:0 fhandle-bytes:8 fhandle-type:1 f_handle:7e9e0000640d1b6d
func parseInotifyWatch(value string) (image.InotifyWatch, watchedFile, error) {
	words := hexWords{line: value}
	w, file := image.InotifyWatch{Number: int(words.number("wd", 31)), Mask: uint32(words.number("mask", 32)) & watchMask}, words.file()
	if words.err != nil {
		return w, watchedFile{}, fmt.Errorf("inotify watch %q: %w", value, words.err)
	}
	return w, file, nil
}

// watchMask are the events that can be asked for; the kernel shows flags of its
// own beside them.
const watchMask = unix.IN_ALL_EVENTS | unix.IN_ONESHOT | unix.IN_EXCL_UNLINK
