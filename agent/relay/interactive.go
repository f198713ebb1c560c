package relay

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// An interactive program has a pseudo-terminal on its new host, as under ssh -t. Two streams
// with image.Relay.Terminal connect that terminal's master with the user's terminal:
//
//	input    keys ────▶     size frames ────▶    the window size, whenever it changes
//	output   ◀──── text     ◀──── modes frames   the settings that the program has made
//
// The pseudo-terminal does all echoing, line editing and signalling, so the user's terminal is
// in raw mode while the job is in the foreground. When the program ends, it gets the program's last settings.

// terminalEvery is how often sizes and settings are compared: no event reports their changes.
const terminalEvery = 50 * time.Millisecond

var (
	sizeBytes  = uint32(binary.Size(unix.Winsize{}))
	modesBytes = uint32(binary.Size(unix.Termios{}))
)

// terminalState is the part of a stream that only terminals use.
type terminalState struct {
	mu       sync.Mutex
	sent     []byte // the last size or settings on this connection
	released bool   // the user's terminal is no longer ours
}

// LeaveTerminal is Leave for both directions of a terminal whose program is to get a pseudo-terminal.
func (h *Host) LeaveTerminal(migration string, pid, fd int) (*image.TerminalRelay, error) {
	input, err := h.leave(migration, record{PID: pid, FD: fd, Relay: image.Relay{Terminal: true, Input: true}})
	if err != nil {
		return nil, err
	}
	output, err := h.leave(migration, record{PID: pid, FD: fd, Relay: image.Relay{Terminal: true}})
	if err != nil {
		return nil, err
	}
	return &image.TerminalRelay{Input: *input, Output: *output}, nil
}

// relaysTerminal finds one direction of the pseudo-terminal with a number.
func relaysTerminal(number int, input bool) func(*stream) bool {
	return func(s *stream) bool {
		r := &s.record
		return r.Away && r.Terminal && r.Number == number && r.Input == input && (r.Phase == phaseOpen || r.Phase == phaseSuspended)
	}
}

// TerminalAt returns the origin of a relayed pseudo-terminal of this host, or nil if there is none with that number.
func (h *Host) TerminalAt(number int) *image.TerminalRelay {
	input, output := h.find(relaysTerminal(number, true)), h.find(relaysTerminal(number, false))
	if input == nil || output == nil {
		return nil
	}
	origin := image.Relay{Host: input.record.Host, Address: input.record.Address, Terminal: true}
	both := &image.TerminalRelay{Input: origin, Output: origin}
	both.Input.Input = true
	return both
}

var errTerminalClosed = errors.New("the relayed terminal was closed")

// SuspendTerminal is Suspend for both directions of such a terminal.
func (h *Host) SuspendTerminal(migration string, number int) (*image.TerminalRelay, error) {
	input, err1 := h.suspend(migration, relaysTerminal(number, true))
	output, err2 := h.suspend(migration, relaysTerminal(number, false))
	if err := errors.Join(err1, err2); err != nil {
		return nil, err
	}
	if input == nil || output == nil {
		return nil, errTerminalClosed
	}
	return &image.TerminalRelay{Input: *input, Output: *output}, nil
}

// Master returns a new descriptor of such a terminal's master.
func (h *Host) Master(number int) (master int, err error) {
	err = errTerminalClosed
	h.find(func(s *stream) bool {
		if !relaysTerminal(number, false)(s) {
			return false
		}
		err = control(s.pipe, func(fd int) (err error) {
			master, err = unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
			return err
		})
		return true
	})
	return master, err
}

// noteTerminal records what a stream needs to know about the terminal that it has just opened.
func (s *stream) noteTerminal(fd int) (err error) {
	var number int
	var modes *unix.Termios
	if s.record.Away {
		number, err = unix.IoctlGetInt(fd, unix.TIOCGPTN)
	} else {
		modes, err = unix.IoctlGetTermios(fd, unix.TCGETS2)
	}
	if err != nil {
		return fmt.Errorf("reading the terminal's settings: %w", err)
	}
	s.host.mu.Lock()
	defer s.host.mu.Unlock()
	s.record.Number, s.record.Modes = number, modes
	return nil
}

// followTerminal calls syncTerminal until a connection ends.
func (s *stream) followTerminal(ctx context.Context, l *link) {
	s.terminal.mu.Lock()
	s.terminal.sent = nil
	s.terminal.mu.Unlock()
	for s.syncTerminal(l) == nil {
		select {
		case <-time.After(terminalEvery):
		case <-ctx.Done():
			return
		}
	}
}

// syncTerminal sends a changed size or settings, or keeps the user's terminal in raw mode. It
// fails only if the connection does: the stream itself notices a terminal that has hung up.
func (s *stream) syncTerminal(l *link) error {
	if !s.record.Terminal {
		return nil
	}
	s.terminal.mu.Lock()
	defer s.terminal.mu.Unlock()
	var k kind
	var state any
	err := control(s.pipe, func(fd int) (err error) {
		switch r := &s.record; {
		case r.sends() && r.Input:
			k = size
			state, err = unix.IoctlGetWinsize(fd, unix.TIOCGWINSZ)
		case r.sends():
			k = modes
			state, err = unix.IoctlGetTermios(fd, unix.TCGETS2)
		case !r.Away && !s.terminal.released && s.inForeground() == nil:
			err = makeRaw(fd)
		}
		return err
	})
	if err != nil || state == nil {
		return nil
	}
	payload, err := binary.Append(nil, binary.LittleEndian, state)
	if err != nil || bytes.Equal(payload, s.terminal.sent) {
		return err
	}
	s.terminal.sent = payload
	return l.write(k, payload)
}

// hearTerminal handles a size or modes frame.
func (s *stream) hearTerminal(k kind, payload []byte) error {
	switch r := &s.record; {
	case !r.Terminal || r.sends() || r.Input != (k == size):
		return fmt.Errorf("unexpected frame type %d", k)
	case k == size:
		var window unix.Winsize
		if _, err := binary.Decode(payload, binary.LittleEndian, &window); err != nil {
			return err
		}
		return control(s.pipe, func(fd int) error { return unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &window) })
	}
	settings := new(unix.Termios)
	if _, err := binary.Decode(payload, binary.LittleEndian, settings); err != nil {
		return err
	}
	s.host.mu.Lock()
	s.record.Modes = settings
	s.host.mu.Unlock()
	return s.host.write(&s.record)
}

// raw returns settings under which a terminal passes all bytes unchanged (cfmakeraw(3)).
func raw(t unix.Termios) unix.Termios {
	t.Iflag &^= unix.IGNBRK | unix.BRKINT | unix.PARMRK | unix.ISTRIP | unix.INLCR | unix.IGNCR | unix.ICRNL | unix.IXON | unix.IUCLC
	t.Oflag &^= unix.OPOST
	t.Lflag &^= unix.ECHO | unix.ECHONL | unix.ICANON | unix.ISIG | unix.IEXTEN
	t.Cc[unix.VMIN], t.Cc[unix.VTIME] = 1, 0
	return t
}

func makeRaw(fd int) error {
	now, err := unix.IoctlGetTermios(fd, unix.TCGETS2)
	if err != nil || *now == raw(*now) {
		return err
	}
	return unix.IoctlSetTermios(fd, unix.TCSETS2, new(raw(*now)))
}

// releaseTerminal gives the user's terminal the program's last settings, unless the shell has
// already set its own. Any stream that came from the same migration may call it.
func (s *stream) releaseTerminal() {
	var settings *unix.Termios
	output := s.host.find(func(other *stream) bool {
		r := &other.record
		settings = r.Modes
		return r.Terminal && !r.Away && !r.Input && r.Phase == phaseOpen && r.Migration == s.record.Migration
	})
	if output == nil || settings == nil {
		return
	}
	output.terminal.mu.Lock()
	defer output.terminal.mu.Unlock()
	if output.terminal.released {
		return
	}
	output.terminal.released = true
	_ = control(output.pipe, func(fd int) error { // a terminal that has hung up needs nothing
		now, err := unix.IoctlGetTermios(fd, unix.TCGETS2)
		if err != nil || *now != raw(*now) {
			return err
		}
		return unix.IoctlSetTermios(fd, unix.TCSETS2, settings)
	})
}

// hasTerminal reports whether the process of a life has a relayed pseudo-terminal, which sends its own SIGWINCH.
func (s *stream) hasTerminal() bool {
	return s.host.find(func(other *stream) bool {
		return other.record.Away && other.record.Terminal && other.record.Migration == s.record.Migration
	}) != nil
}
