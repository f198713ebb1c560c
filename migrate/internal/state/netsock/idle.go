package netsock

import (
	"encoding/binary"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/tcprepair/sockdiag"
)

// CountConnections returns the number of TCP connections in an image.
func CountConnections(m *image.Image) (n int) {
	for i := range m.Files {
		if s := m.Files[i].TCP; s != nil && s.Remote.Port() != 0 {
			n++
		}
	}
	return n
}

// CountIdle estimates from a sample how many connections have carried no data for the
// given time. A connection that cannot be queried counts as busy.
func CountIdle(all []image.EarlyConnection, period time.Duration) int {
	samples := min(len(all), 32)
	if samples == 0 {
		return 0
	}
	conn, err := sockdiag.Dial()
	if err != nil {
		return 0
	}
	defer conn.Close()
	idle := 0
	for i := range samples {
		s := all[i*len(all)/samples].TCP
		if idleTime(conn, sockdiag.End{Local: s.Local, Remote: s.Remote}) >= period {
			idle++
		}
	}
	return idle * len(all) / samples
}

// idleTime returns the time since a connection sent or received data, or 0 if that is unknown.
func idleTime(conn *netlink.Conn, end sockdiag.End) time.Duration {
	const (
		inetDiagInfo               = 2
		lastDataSent, lastDataRecv = 44, 52 // offsets in struct tcp_info
	)
	reply, err := sockdiag.Ask(conn, end)
	if err != nil || reply == nil || reply[1] == unix.BPF_TCP_LISTEN {
		return 0
	}
	attributes, _ := netlink.UnmarshalAttributes(reply[sockdiag.MessageBytes:])
	for _, a := range attributes {
		if a.Type == inetDiagInfo && len(a.Data) >= lastDataRecv+4 {
			ms := min(binary.NativeEndian.Uint32(a.Data[lastDataSent:]), binary.NativeEndian.Uint32(a.Data[lastDataRecv:]))
			return time.Duration(ms) * time.Millisecond
		}
	}
	return 0
}
