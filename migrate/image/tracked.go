package image

import "net/netip"

// Tracked is a connection tracking entry that the destination cannot derive from
// the socket alone, such as one with a NAT binding.
type Tracked struct {
	UDP bool `cbor:"udp,omitempty"`
	// Local and Remote are the socket's endpoints.
	Local  netip.AddrPort `cbor:"local"`
	Remote netip.AddrPort `cbor:"remote"`
	// WireLocal and WireRemote are the same endpoints in packets on the network.
	WireLocal  netip.AddrPort `cbor:"wire_local"`
	WireRemote netip.AddrPort `cbor:"wire_remote"`
	Inbound    bool           `cbor:"inbound,omitempty"` // the peer opened the connection
	Mark       uint32         `cbor:"mark,omitempty"`
}

// Translated reports whether the entry has a NAT binding.
func (t *Tracked) Translated() bool { return t.Local != t.WireLocal || t.Remote != t.WireRemote }

func (t *Tracked) validate() error {
	for _, end := range []netip.AddrPort{t.Local, t.Remote, t.WireLocal, t.WireRemote} {
		if a := end.Addr(); !a.IsValid() || a.Is4In6() || a.Zone() != "" || a.Is4() != t.Local.Addr().Is4() || end.Port() == 0 {
			return invalid("a conntrack entry has the endpoint %v", end)
		}
	}
	return nil
}
