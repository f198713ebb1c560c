package acceptqueue

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"time"

	"github.com/mdlayher/netlink"

	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/sockdiag"
)

// found is what the kernel tells of a connection (struct inet_diag_msg).
type found struct {
	state  tcprepair.State // 0: there is none
	queued uint32          // bytes in its receive queue, the peer's FIN counted as one
	inode  uint32          // 0: nobody has a descriptor
}

// What x/sys/unix lacks, of include/uapi/linux/inet_diag.h.
const (
	diagULPInfo = 19 // INET_DIAG_ULP_INFO
	ulpInfoName = 1  // INET_ULP_INFO_NAME
)

func endOf(s *tcprepair.Socket, device uint32) sockdiag.End {
	return sockdiag.End{Local: s.Local, Remote: s.Remote, Device: device}
}

// look finds out what there is of a connection.
func look(conn *netlink.Conn, s *tcprepair.Socket, device uint32) (found, error) {
	m, err := sockdiag.Ask(conn, endOf(s, device))
	if err != nil || m == nil || tcprepair.State(m[1]) == tcprepair.Listen {
		return found{}, err
	}
	return found{
		state:  tcprepair.State(m[1]),
		queued: binary.NativeEndian.Uint32(m[56:]),
		inode:  binary.NativeEndian.Uint32(m[68:]),
	}, nil
}

// Multipath reports whether a connection that waits to be accepted can use several paths (MPTCP, RFC 8684): Drain
// would lose it. Device is the index of the one that it is bound to; 0: none.
func Multipath(local, remote netip.AddrPort, device uint32) (bool, error) {
	conn, err := sockdiag.Dial()
	if err != nil {
		return false, err
	}
	defer conn.Close()
	m, err := sockdiag.Ask(conn, sockdiag.End{Local: local, Remote: remote, Device: device})
	if err != nil || m == nil {
		return false, err
	}
	attributes, err := netlink.NewAttributeDecoder(m[sockdiag.MessageBytes:])
	if err != nil {
		return false, err
	}
	multipath := false
	for attributes.Next() {
		if attributes.Type() == diagULPInfo {
			attributes.Nested(func(info *netlink.AttributeDecoder) error {
				for info.Next() {
					multipath = multipath || info.Type() == ulpInfoName && info.String() == "mptcp"
				}
				return nil
			})
		}
	}
	return multipath, attributes.Err()
}

// Packets of the loopback device are mostly done with when they are sent; a busy host may do
// them a little later.
const (
	patience = 500 * time.Millisecond
	pause    = 50 * time.Microsecond
)

var errLate = fmt.Errorf("timed out after %v", patience)

func await(done func() (bool, error)) error {
	for begun := time.Now(); ; <-time.After(pause) {
		late := time.Since(begun) > patience // before the last look: this thread may not have run meanwhile
		if ok, err := done(); ok || err != nil {
			return err
		}
		if late {
			return errLate
		}
	}
}
