package tcprepair

import (
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// readReceived reads what the peer has sent and the program has not read, urgent data in its place,
// and the sequence number behind it.
func (s *Socket) readReceived(fd int) (end uint32, err error) {
	// Else an urgent byte is in the way of counting and reading. Resume sets what the program has.
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_OOBINLINE, 1); err != nil {
		return 0, fmt.Errorf("setting SO_OOBINLINE: %w", err)
	}
	n, err := unix.IoctlGetInt(fd, unix.SIOCINQ)
	if err != nil {
		return 0, err
	}
	if err := s.peekFromStart(fd); err != nil {
		return 0, fmt.Errorf("setting SO_PEEK_OFF: %w", err)
	}
	end, got, err := peek(fd, receiveQueue, n, &s.Receive)
	if err != nil || n == 0 {
		return end, err
	}
	return end, s.readUrgent(fd, got)
}

// readUrgent finds the urgent byte. Who reads the queue stops in front of it, and has got so much,
// unless the queue begins with it.
func (s *Socket) readUrgent(fd, got int) error {
	if got == len(s.Receive.Data) {
		first, err := unix.IoctlGetInt(fd, unix.SIOCATMARK)
		if err != nil || first == 0 {
			return err
		}
		got = 0
	} else {
		err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PEEK_OFF, got)
		if errors.Is(err, unix.EOPNOTSUPP) {
			return fmt.Errorf("a connection with urgent data behind unread data (supported from Linux 6.9) %w", ErrUnsupported)
		}
		if err != nil {
			return fmt.Errorf("setting SO_PEEK_OFF: %w", err)
		}
		rest := s.Receive.Data[got:]
		n, err := look(fd, rest)
		if err != nil {
			return err
		}
		if n != len(rest) {
			return fmt.Errorf("read %d of %d bytes after the urgent mark", n, len(rest))
		}
	}
	s.Urgent = uint32(got) + 1
	unread, err := awaitUrgent(fd, 0)
	s.UrgentRead = !unread
	return err
}

// awaitUrgent waits for an urgent byte that the program has not read, and reports whether there is one.
func awaitUrgent(fd int, longest time.Duration) (bool, error) {
	poll := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLPRI}}
	for {
		wait := unix.NsecToTimespec(longest.Nanoseconds())
		_, err := unix.Ppoll(poll, &wait, nil)
		if !errors.Is(err, unix.EINTR) {
			return poll[0].Revents&unix.POLLPRI != 0, err
		}
	}
}

// look reads what is in a queue, and leaves it there.
func look(fd int, p []byte) (n int, err error) {
	const tries = 100
	for range tries {
		n, _, err = unix.Recvfrom(fd, p, unix.MSG_PEEK|unix.MSG_DONTWAIT)
		// In front of an urgent byte a signal to this thread ends it.
		if !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.EINTR) {
			break
		}
	}
	return n, err
}

// fillUrgent puts the rest into the receive queue, from an urgent byte on. That it is urgent the kernel takes
// from a segment only, which is sent again in the peer's name.
func (s *Socket) fillUrgent(fd int) error {
	if s.Urgent == 0 {
		return nil
	}
	next, err := position(fd, receiveQueue)
	if err != nil {
		return err
	}
	data := s.Receive.Data[s.beforeUrgent():]
	at := s.Receive.Seq + s.Urgent - 1
	if next == at {
		w := Window{SendWL1: at, SendWindow: s.Window.SendWindow, MaxWindow: s.Window.MaxWindow, ReceiveWindow: maxUserMSS, ReceiveWindowT: at}
		if err := w.set(fd, at); err != nil { // what was put into the queue may have closed it
			return err
		}
		if err := s.Inject(at, data[:1], false); err != nil {
			return err
		}
		if there, err := awaitUrgent(fd, time.Second); err != nil || !there { // it is there already, as a rule
			return errors.Join(errors.New("the kernel did not accept the urgent byte"), err)
		}
		if next, err = position(fd, receiveQueue); err != nil {
			return err
		}
	}
	if s.UrgentRead {
		if _, _, err := unix.Recvfrom(fd, make([]byte, 1), unix.MSG_OOB|unix.MSG_DONTWAIT); err != nil && !errors.Is(err, unix.EINVAL) {
			return fmt.Errorf("reading the urgent byte: %w", err)
		}
	}
	return write(fd, data[min(int(next-at), len(data)):]) // it may be done once more, when the peer has sent on
}

// position selects a queue of a socket in repair mode, and tells the sequence number behind it.
func position(fd, queue int) (uint32, error) {
	if err := unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR_QUEUE, queue); err != nil {
		return 0, fmt.Errorf("setting TCP_REPAIR_QUEUE: %w", err)
	}
	seq, err := inet.GetInt(fd, unix.SOL_TCP, unix.TCP_QUEUE_SEQ)
	if err != nil {
		return 0, fmt.Errorf("reading TCP_QUEUE_SEQ: %w", err)
	}
	return seq, nil
}
