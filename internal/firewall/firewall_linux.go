// Package firewall opens connections to nftables that never wait for ever.
//
// The library waits for an answer to each message of a batch. A kernel that is out of memory, or has no nftables, gives one to
// all of them (nfnetlink_rcv_batch, net/netfilter/nfnetlink.c).
package firewall

import (
	"time"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
)

// patience is long, as it includes the time that the kernel works on a batch: what has run into it may have been done.
var patience = 20 * time.Second

func bound(socket *netlink.Conn) error { return socket.SetReadDeadline(time.Now().Add(patience)) }

// New is [nftables.New]: each call has a socket of its own. One that is not answered fails with [os.ErrDeadlineExceeded].
func New() (*nftables.Conn, error) { return nftables.New(nftables.WithSockOptions(bound)) }

// A Lasting connection keeps its socket until CloseLasting. It is for changes, by one goroutine at a time.
type Lasting struct {
	*nftables.Conn
	socket *netlink.Conn
}

// NewLasting opens one.
func NewLasting() (*Lasting, error) {
	l := new(Lasting)
	conn, err := nftables.New(nftables.AsLasting(), nftables.WithSockOptions(func(socket *netlink.Conn) error {
		l.socket = socket
		return nil
	}))
	if err != nil {
		return nil, err
	}
	l.Conn = conn
	return l, nil
}

// Flush sends the changes, and fails as a call of [New]'s does.
func (l *Lasting) Flush() error {
	if err := bound(l.socket); err != nil {
		return err
	}
	return l.Conn.Flush()
}
