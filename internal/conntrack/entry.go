package conntrack

import "net/netip"

// An Entry describes a tracked connection as seen from its local socket.
type Entry struct {
	UDP bool
	// Local and Remote are the socket's endpoints.
	Local, Remote netip.AddrPort
	// WireLocal and WireRemote are the same endpoints in packets on the network.
	// They differ from the socket's if the host translates the connection.
	WireLocal, WireRemote netip.AddrPort
	Inbound               bool // the peer opened the connection
	Mark                  uint32
}

// Translated reports whether the entry has a NAT binding.
func (e *Entry) Translated() bool { return e.Local != e.WireLocal || e.Remote != e.WireRemote }

// A tuple is the addressing of a packet before this host translates it.
type tuple struct{ from, to netip.AddrPort }

func (t tuple) reversed() tuple { return tuple{t.to, t.from} }

func (e *Entry) sent() tuple     { return tuple{e.Local, e.Remote} }
func (e *Entry) received() tuple { return tuple{e.WireRemote, e.WireLocal} }

func (e *Entry) tuples() (original, reply tuple) {
	if e.Inbound {
		return e.received(), e.sent()
	}
	return e.sent(), e.received()
}
