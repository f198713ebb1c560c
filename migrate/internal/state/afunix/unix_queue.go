package afunix

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// What was shut down (include/net/sock.h).
const (
	shutReceive = 1 << iota // RCV_SHUTDOWN
	shutSend                // SEND_SHUTDOWN
)

// HasQueue reports a unix socket to which something can have come that its program reads.
func HasQueue(m *image.Image, f *image.File) bool {
	if f.Kind != image.FileSocket {
		return false
	}
	s := &m.Sockets[f.Socket]
	return s.Type == unix.SOCK_DGRAM || s.Peer != image.None || s.Ended || s.Sibling != nil
}

func ReadQueues(m *image.Image, all []kind.HeldFile) ([][]kind.PeekedMessage, error) {
	queues := make([][]kind.PeekedMessage, len(all))
	err := kind.InParallel(len(all), func(i int) error {
		f := all[i]
		own, err := f.Duplicate()
		if err != nil {
			return err
		}
		defer unix.Close(own)
		s := &m.Sockets[f.Socket]
		if queues[i], err = kind.SocketQueue(own, s.Type, s.Ended || s.Shutdown&shutReceive != 0); err != nil {
			return fmt.Errorf("reading the queue of %v: %w", f.Place, err)
		}
		return nil
	})
	return queues, err
}
