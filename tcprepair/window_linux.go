package tcprepair

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// restoreWindow is the last step after the receive queue is filled and the peer's FIN, if any, is injected.
func (s *Socket) restoreWindow(fd int) error {
	// A socket answers its peer even in repair mode. With the enlarged buffer it would offer room that is about to vanish.
	if send, receive := s.room(); receive != s.Buffers.Receive {
		if err := (inet.Buffers{Send: send, Receive: s.Buffers.Receive}).Force(fd); err != nil {
			return err
		}
	}
	return s.Window.set(fd, s.receiveNext())
}

// receiveNext is the sequence number that the connection expects from its peer.
func (s *Socket) receiveNext() uint32 {
	if s.State.receivedFIN() {
		return s.Receive.end() + 1
	}
	return s.Receive.end()
}

// set gives the windows to a socket whose rcv_nxt is next.
//
// The kernel rejects some states that a live connection reaches (tcp_repair_set_window, net/ipv4/tcp.c). A receiver that
// is out of memory drops a segment after taking the window update from it, and closes its own window. SendWL1 then
// lies beyond that window. It only filters outdated updates, so it can go back to where the peer will retransmit.
func (w Window) set(fd int, next uint32) error {
	if int32(next+w.ReceiveWindow-w.SendWL1) < 0 {
		w.SendWL1 = next
	}
	w.MaxWindow = max(w.MaxWindow, w.SendWindow)
	err := inet.Set(fd, unix.SOL_TCP, unix.TCP_REPAIR_WINDOW,
		encode(w.SendWL1, w.SendWindow, w.MaxWindow, w.ReceiveWindow, w.ReceiveWindowT))
	if err != nil {
		return fmt.Errorf("setting TCP_REPAIR_WINDOW: %w", err)
	}
	return nil
}
