package relay

import (
	"context"
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// errNoReader says that nobody reads from a pipe any more.
var errNoReader = errors.New("the pipe has no reader")

// take moves what comes out of a pipe into the empty store, and waits for it. errDry: nobody writes
// to the pipe any more. An error of may, which is asked just before, ends it.
func (s *store) take(ctx context.Context, from *os.File, may func() error) error {
	return s.fill(func() (n int, err error) {
		err = waiting(ctx, from.SetReadDeadline, func() error {
			return untilReady(from, reading, func(fd int) error {
				if err := may(); err != nil {
					return err
				}
				n, err = s.splice(func(store int) (int64, error) {
					return unix.Splice(fd, nil, store, nil, chunkBytes, unix.SPLICE_F_NONBLOCK)
				})
				if err == nil && n == 0 || errors.Is(err, unix.EIO) { // of a terminal that was hung up
					err = errDry
				}
				return err
			})
		})
		return n, err
	})
}

// move moves all that waits in the store into a pipe, as far as that has room, and waits for it to have more.
func (s *store) move(ctx context.Context, to *os.File) error {
	return waiting(ctx, to.SetWriteDeadline, func() error {
		for {
			held, err := s.held()
			if err != nil || held == 0 {
				return err
			}
			err = untilReady(to, writing, func(fd int) error {
				_, err := s.splice(func(store int) (int64, error) {
					return unix.Splice(store, nil, fd, nil, held, unix.SPLICE_F_NONBLOCK)
				})
				return err
			})
			if errors.Is(err, unix.EPIPE) || errors.Is(err, unix.EIO) {
				return errNoReader
			}
			if err != nil {
				return err
			}
		}
	})
}

func (s *store) splice(f func(store int) (int64, error)) (n int, err error) {
	err = control(s.pipe, func(fd int) error {
		moved, err := f(fd)
		n = int(max(moved, 0))
		return err
	})
	return n, err
}

// awaitNoReader returns errNoReader when nobody reads from a pipe any more.
func awaitNoReader(ctx context.Context, to *os.File) error {
	err := await(ctx, to, unix.POLLERR|unix.POLLHUP) // the latter of a terminal's master
	if err == nil {
		err = errNoReader
	}
	return err
}

// await waits for an event of poll(2) that who waits to read is told of, too.
func await(ctx context.Context, file *os.File, event int16) error {
	return waiting(ctx, file.SetReadDeadline, func() error {
		return untilReady(file, reading, func(fd int) error {
			poll := []unix.PollFd{{Fd: int32(fd), Events: event}}
			if _, err := unix.Poll(poll, 0); err != nil {
				return err
			}
			if poll[0].Revents&event == 0 {
				return unix.EAGAIN
			}
			return nil
		})
	})
}

const (
	reading = iota
	writing
)

// untilReady calls f, which does not wait, until that does not fail with EAGAIN any more: again when the file is ready.
func untilReady(file *os.File, what int, f func(fd int) error) error {
	raw, err := file.SyscallConn()
	if err != nil {
		return err
	}
	var failed error
	try := func(fd uintptr) bool {
		failed = f(int(fd))
		for errors.Is(failed, unix.EINTR) {
			failed = f(int(fd))
		}
		return !errors.Is(failed, unix.EAGAIN)
	}
	if what == reading {
		err = raw.Read(try)
	} else {
		err = raw.Write(try)
	}
	if err != nil {
		return err
	}
	return failed
}

// waiting calls f, which waits for a file, and ends that when ctx does.
func waiting(ctx context.Context, deadline func(time.Time) error, f func() error) error {
	if err := deadline(time.Time{}); err != nil {
		return err
	}
	ended := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(ended)
		_ = deadline(time.Unix(1, 0)) // of a file that is closed nobody waits
	})
	err := f()
	if !stop() {
		<-ended
		if errors.Is(err, os.ErrDeadlineExceeded) {
			err = context.Cause(ctx)
		}
	}
	return err
}
