package relay

import (
	"context"
	"errors"
	"io/fs"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/parasite"
)

// At home a stream may end in a terminal instead of a pipe. The shell reads from that, too: what is typed is the job's only
// while who stands in for it is in the foreground.

// foregroundEvery is how often that is looked at while typed lines wait: nothing tells of a change.
const foregroundEvery = 20 * time.Millisecond

var errBackground = errors.New("the job is in the background")

// take moves what is meant for the other side into the empty store, and waits for it. errDry: nothing more will come.
func (s *stream) take(ctx context.Context) error {
	info, err := s.pipe.Stat()
	if err != nil {
		return err
	}
	if info.Mode()&fs.ModeCharDevice == 0 || s.record.Away {
		return s.store.take(ctx, s.pipe, func() error { return nil })
	}
	for {
		if err := s.store.take(ctx, s.pipe, s.inForeground); !errors.Is(err, errBackground) {
			return err
		}
		select {
		case <-time.After(foregroundEvery):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if err := await(ctx, s.pipe, unix.POLLIN); err != nil {
			return err
		}
	}
}

// inForeground fails unless the job may read from its terminal now; with errDry if it never will.
func (s *stream) inForeground() error {
	stat, err := s.record.process()
	switch {
	case errors.Is(err, errGone), err == nil && stat.TTY == 0:
		return errDry
	case err == nil && !stat.InForeground():
		return errBackground
	}
	return err
}

// fromTerminal reports a signal that a terminal has sent, to all of a job (termios(3), ISIG).
func fromTerminal(info *parasite.SigInfo) bool {
	const siKernel = 0x80 // include/uapi/asm-generic/siginfo.h
	switch unix.Signal(info.Signal()) {
	case unix.SIGINT, unix.SIGQUIT, unix.SIGHUP:
		return info.Code() == siKernel
	}
	return false
}
