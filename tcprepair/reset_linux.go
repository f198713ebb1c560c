package tcprepair

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// Reset ends a restored connection that cannot go on as it was: its peer and the program are told (RST, ECONNRESET), and
// nobody takes what follows a gap for what he has been waiting for.
func Reset(fd int) error {
	// In repair mode the peer is not told.
	err := unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_OFF_NO_WP)
	if err == nil {
		err = disconnect(fd)
	}
	if err != nil {
		return fmt.Errorf("resetting the connection: %w", err)
	}
	return nil
}

// Refuse tells the peer of a connection that there is no socket for it here. Its packets must be held; guest says that its local
// address is another host's.
func (s *Socket) Refuse(guest bool) error {
	bare := *s // options cannot be in the way, nor data
	bare.State, bare.Options, bare.Own, bare.Headers, bare.Filter = Established, nil, nil, nil, nil
	bare.Receive, bare.Urgent, bare.UrgentRead = Queue{Seq: s.Receive.end()}, 0, false
	bare.Send, bare.Unsent, bare.FINUnsent = Queue{Seq: s.Send.end()}, 0, false
	bare.Window.SendWL1, bare.Window.ReceiveWindowT = bare.Receive.Seq, bare.Receive.Seq // not behind a FIN that it has not had
	bare.InheritKey(s)
	fd, err := Restore(&bare, guest)
	if err != nil {
		return err
	}
	if guest {
		err = inet.SetTransparent(fd, s.IPv6, 1)
	}
	return errors.Join(err, Reset(fd), unix.Close(fd))
}
