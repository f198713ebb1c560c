package relay

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// A store is a pipe of ours in which a piece of a stream waits for the other side. How much
// it holds the kernel knows, and where that ends stands in a file beside it: whoever has both
// knows the place of each byte, at whatever instant its predecessor was killed.
type store struct {
	pipe *os.File // both ends
	note *os.File // end, and whether the store is being filled; in memory
	end  uint64
}

const noteBytes = placeBytes + 1

// newStore makes an empty one at a place of the stream.
func newStore(place uint64) (*store, error) {
	pipe, err := newPipe()
	if err != nil {
		return nil, err
	}
	fd, err := unix.MemfdCreate("pagurus-stream", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, errors.Join(err, pipe.Close())
	}
	s := &store{pipe: pipe, note: os.NewFile(uintptr(fd), "note"), end: place}
	if err := s.write(false); err != nil {
		return nil, errors.Join(err, s.close())
	}
	return s, nil
}

// newPipe makes a pipe both ends of which are one descriptor.
func newPipe() (*os.File, error) {
	var ends [2]int
	if err := unix.Pipe2(ends[:], unix.O_CLOEXEC); err != nil {
		return nil, err
	}
	both, err := reopen(ends[0], unix.O_RDWR)
	return both, errors.Join(err, unix.Close(ends[0]), unix.Close(ends[1]))
}

// reopen opens what a descriptor of this process is of once more, so that nobody else shares
// its flags.
func reopen(fd, access int) (*os.File, error) {
	path := fmt.Sprintf("/proc/self/fd/%d", fd)
	own, err := unix.Open(path, access|unix.O_NONBLOCK|unix.O_NOCTTY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("reopening a stream: %w", err)
	}
	return os.NewFile(uintptr(own), path), nil
}

// openStore takes up one that a predecessor has left.
func openStore(pipe, note *os.File) (*store, error) {
	s := &store{pipe: pipe, note: note}
	var text [noteBytes]byte
	if _, err := note.ReadAt(text[:], 0); err != nil {
		return nil, fmt.Errorf("reading the stream offset: %w", err)
	}
	s.end = binary.LittleEndian.Uint64(text[:])
	if text[placeBytes] == 0 {
		return s, nil
	}
	// What is in it had not been counted yet. It was empty before.
	held, err := s.held()
	if err != nil {
		return nil, err
	}
	s.end += uint64(held)
	return s, s.write(false)
}

func (s *store) close() error { return errors.Join(s.pipe.Close(), s.note.Close()) }

func (s *store) write(filling bool) error {
	text := binary.LittleEndian.AppendUint64(nil, s.end)
	if filling {
		text = append(text, 1)
	} else {
		text = append(text, 0)
	}
	if _, err := s.note.WriteAt(text, 0); err != nil {
		return fmt.Errorf("saving the stream offset: %w", err)
	}
	return nil
}

// held is how many bytes wait in it.
func (s *store) held() (held int, err error) {
	err = control(s.pipe, func(fd int) error {
		held, err = unix.IoctlGetInt(fd, unix.TIOCINQ)
		return err
	})
	return held, err
}

// place is that of the first byte that waits in it, or will.
func (s *store) place() (uint64, error) {
	held, err := s.held()
	return s.end - uint64(held), err
}

// fill calls f, which puts something into the empty store and says how much.
func (s *store) fill(f func() (int, error)) error {
	if err := s.write(true); err != nil {
		return err
	}
	n, err := f()
	s.end += uint64(n)
	return errors.Join(err, s.write(false))
}

// put puts as much into the empty store as it has room for.
func (s *store) put(b []byte) (n int, err error) {
	err = s.fill(func() (int, error) {
		err := control(s.pipe, func(fd int) error {
			n, err = unix.Write(fd, b[:min(len(b), chunkBytes)])
			n = max(n, 0)
			return err
		})
		return n, err
	})
	return n, err
}

// content is what waits in it, which stays there.
func (s *store) content() ([]byte, error) {
	held, err := s.held()
	if err != nil || held == 0 {
		return nil, err
	}
	copied, err := newPipe()
	if err != nil {
		return nil, err
	}
	defer copied.Close()
	b := make([]byte, held)
	err = control(s.pipe, func(from int) error {
		return control(copied, func(to int) error {
			n, err := unix.Tee(from, to, held, unix.SPLICE_F_NONBLOCK)
			if err == nil && int(n) != held {
				err = fmt.Errorf("%d of %d bytes", n, held)
			}
			return err
		})
	})
	if err == nil {
		_, err = io.ReadFull(copied, b)
	}
	if err != nil {
		return nil, fmt.Errorf("copying buffered stream data: %w", err)
	}
	return b, nil
}

// forget drops what lies before a place of the stream.
func (s *store) forget(place uint64) error {
	first, err := s.place()
	if err != nil {
		return err
	}
	if place < first || place > s.end {
		return fmt.Errorf("peer offset %d is outside the buffered range %d to %d", place, first, s.end)
	}
	_, err = io.CopyN(io.Discard, s.pipe, int64(place-first))
	return err
}

// clear drops all that waits in it: the other side has it still.
func (s *store) clear() error {
	first, err := s.place()
	if err != nil {
		return err
	}
	held := s.end - first
	s.end = first
	if err := s.write(true); err != nil { // what is left, should we die here, is dropped by the next one
		return err
	}
	_, err = io.CopyN(io.Discard, s.pipe, int64(held))
	return errors.Join(err, s.write(false))
}

// control calls f with the descriptor of a file.
func control(file *os.File, f func(fd int) error) error {
	raw, err := file.SyscallConn()
	if err != nil {
		return err
	}
	var failed error
	err = raw.Control(func(fd uintptr) { failed = f(int(fd)) })
	return errors.Join(err, failed)
}
