package inet

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"
)

// An Option is one socket option as getsockopt(2) has told it.
type Option struct {
	_           struct{} `cbor:",toarray"` // there are many
	Level, Name int
	Value       []byte
}

func (o *Option) is(level, name int) bool { return o.Level == level && o.Name == name }

// Value is that of one in a list, or nil.
func Value(all []Option, level, name int) []byte {
	for i := range all {
		if all[i].is(level, name) {
			return all[i].Value
		}
	}
	return nil
}

// SameOptions reports two lists that say the same in the same order.
func SameOptions(a, b []Option) bool {
	return slices.EqualFunc(a, b, func(a, b Option) bool { return a.Level == b.Level && a.Name == b.Name && bytes.Equal(a.Value, b.Value) })
}

// A Phase is a time at which options are set, or several.
type Phase uint8

// The times, in their order.
const (
	BeforeBind    Phase = 1 << iota // what decides about addresses
	BeforeConnect                   // what a connection needs, and a socket that only tries an address must not have
	InConnect                       // what setsockopt(2) cannot set: it comes of how the connection is made
	WhileSilent                     // before anything can be sent
	AtLast                          // what acts at once, or what an earlier step would undo
)

// A Kind is an option that a program can set and that the kernel tells as it is to be set.
type Kind struct {
	Level, Name int
	Label       string
	Bytes       int // of its value, at most; 0: any number, a string
	Phase       Phase
	Only        Family
}

// A Family is which sockets have an option.
type Family uint8

// Sockets of AF_INET6 that talk IPv4 have what those of AF_INET have.
const (
	Any Family = iota
	IPv6
	Unconnected // without a connection: in one it tells something else, or nothing
	Hidden      // those that a HiddenReader has found it in: no socket tells it
	IfSet       // like Any, but left out if it is 0 or empty: the first release does not know it
)

// A Table is what sockets of a protocol have. It does not change.
type Table struct {
	kinds  []Kind
	byName [][]*Kind // by level and name, which are small numbers: a thousand sockets ask often
}

// newTable makes one, in the order of setting.
func newTable(kinds ...Kind) *Table {
	t := &Table{kinds: kinds}
	for i := range kinds {
		k := &kinds[i]
		t.byName = grown(t.byName, k.Level)
		t.byName[k.Level] = grown(t.byName[k.Level], k.Name)
		t.byName[k.Level][k.Name] = k
	}
	return t
}

// grown is a list that has a place.
func grown[T any](all []T, place int) []T {
	return append(all, make([]T, max(place+1-len(all), 0))...)
}

// Kind is one of them, or nil.
func (t *Table) Kind(level, name int) *Kind {
	if uint(level) >= uint(len(t.byName)) || uint(name) >= uint(len(t.byName[level])) {
		return nil
	}
	return t.byName[level][name]
}

// Validate checks an option from elsewhere.
func (t *Table) Validate(o *Option) error {
	k := t.Kind(o.Level, o.Name)
	switch {
	case k == nil:
		return fmt.Errorf("unknown option %d at level %d", o.Name, o.Level)
	case len(o.Value) > cmp.Or(k.Bytes, Longest): // the kernel refuses what is too short
		return fmt.Errorf("%s is too long (%d bytes)", k.Label, len(o.Value))
	}
	return nil
}

// Of are those options that are set at one time.
func (t *Table) Of(all []Option, p Phase) []Option {
	some := make([]Option, 0, 32) // on the stack, so that the result is allocated once
	for i := range all {
		if t.Kind(all[i].Level, all[i].Name).Phase&p != 0 {
			some = append(some, all[i])
		}
	}
	return append([]Option(nil), some...)
}

// What x/sys/unix lacks of include/uapi/linux/in6.h.
const (
	ipv6Flowinfo         = 11
	ipv6RecvErrRFC4884   = 31
	ipv6FlowLabelManager = 32
	ipv6FlowinfoSend     = 33
)

// Names for those of InConnect, which no option of their levels has.
const (
	// StampBase, of SOL_SOCKET, is the sequence number from which SOF_TIMESTAMPING_OPT_ID counts.
	StampBase = 0
	history   = 1 << 15 // of SOL_SOCKET
	flowLabel = 0       // of SOL_IPV6
)

// internet are the kinds that sockets of all internet protocols have, in the order of
// setting. Not among them: what only tells (SO_TYPE, ...), what acts once (SO_ERROR), and
// the sizes of the buffers (Buffers).
var internet = []Kind{
	{unix.SOL_SOCKET, history, "History", 4, InConnect, Hidden},
	{unix.SOL_SOCKET, unix.SO_REUSEPORT, "SO_REUSEPORT", 4, BeforeBind, Any},
	{unix.SOL_SOCKET, unix.SO_BINDTODEVICE, "SO_BINDTODEVICE", 0, BeforeBind, Any},
	{unix.SOL_SOCKET, unix.SO_MARK, "SO_MARK", 4, BeforeBind, Any},
	{unix.SOL_IP, unix.IP_FREEBIND, "IP_FREEBIND", 4, BeforeBind, Any},
	{unix.SOL_IP, unix.IP_TRANSPARENT, "IP_TRANSPARENT", 4, BeforeBind, Any},
	{unix.SOL_IP, unix.IP_BIND_ADDRESS_NO_PORT, "IP_BIND_ADDRESS_NO_PORT", 4, BeforeBind, Any},
	{unix.SOL_IP, unix.IP_LOCAL_PORT_RANGE, "IP_LOCAL_PORT_RANGE", 4, BeforeBind, Any},
	{unix.SOL_IPV6, unix.IPV6_V6ONLY, "IPV6_V6ONLY", 4, BeforeBind, IPv6},
	{unix.SOL_SOCKET, unix.SO_BUSY_POLL_BUDGET, "SO_BUSY_POLL_BUDGET", 4, BeforeBind, Hidden},
	{unix.SOL_IPV6, unix.IPV6_MTU, "IPV6_MTU", 4, BeforeBind, Hidden},
	{unix.SOL_IPV6, unix.IPV6_PKTINFO, "IPV6_PKTINFO", 0, BeforeBind, Hidden},
	{unix.SOL_IP, unix.IP_XFRM_POLICY, "IP_XFRM_POLICY", policyBytes + unix.IFNAMSIZ, BeforeBind, Hidden},
	{unix.SOL_IPV6, unix.IPV6_XFRM_POLICY, "IPV6_XFRM_POLICY", policyBytes + unix.IFNAMSIZ, BeforeBind, Hidden},
	{unix.SOL_IPV6, unix.IPV6_JOIN_ANYCAST, "IPV6_JOIN_ANYCAST", 0, BeforeConnect, Hidden},
	{unix.SOL_IPV6, ipv6FlowLabelManager, "IPV6_FLOWLABEL_MGR", leaseBytes, BeforeConnect, Hidden},
	{unix.SOL_IPV6, flowLabel, "sin6_flowinfo", 4, InConnect, Hidden},

	{unix.SOL_SOCKET, unix.SO_RCVLOWAT, "SO_RCVLOWAT", 4, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_RCVTIMEO_NEW, "SO_RCVTIMEO", 16, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_SNDTIMEO_NEW, "SO_SNDTIMEO", 16, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_DONTROUTE, "SO_DONTROUTE", 4, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_LINGER, "SO_LINGER", 8, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_TIMESTAMP, "SO_TIMESTAMP_OLD", 4, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_TIMESTAMPNS, "SO_TIMESTAMPNS_OLD", 4, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_TIMESTAMPING, "SO_TIMESTAMPING", 8, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_TIMESTAMP_NEW, "SO_TIMESTAMP", 4, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_TIMESTAMPNS_NEW, "SO_TIMESTAMPNS", 4, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_TIMESTAMPING_NEW, "SO_TIMESTAMPING_NEW", 8, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_RXQ_OVFL, "SO_RXQ_OVFL", 4, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_SELECT_ERR_QUEUE, "SO_SELECT_ERR_QUEUE", 4, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_BUSY_POLL, "SO_BUSY_POLL", 4, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_PREFER_BUSY_POLL, "SO_PREFER_BUSY_POLL", 4, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_MAX_PACING_RATE, "SO_MAX_PACING_RATE", 8, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_ZEROCOPY, "SO_ZEROCOPY", 4, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_RESERVE_MEM, "SO_RESERVE_MEM", 4, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_BROADCAST, "SO_BROADCAST", 4, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_NO_CHECK, "SO_NO_CHECK", 4, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_TXTIME, "SO_TXTIME", 8, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_RCVMARK, "SO_RCVMARK", 4, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_RCVPRIORITY, "SO_RCVPRIORITY", 4, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_WIFI_STATUS, "SO_WIFI_STATUS", 4, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_DEBUG, "SO_DEBUG", 4, WhileSilent, Any},
	{unix.SOL_SOCKET, unix.SO_TXREHASH, "SO_TXREHASH", 4, WhileSilent, Any},

	{unix.SOL_IP, unix.IP_TOS, "IP_TOS", 4, WhileSilent, Any},
	{unix.SOL_IP, unix.IP_TTL, "IP_TTL", 4, WhileSilent, Any},
	{unix.SOL_IP, unix.IP_MINTTL, "IP_MINTTL", 4, WhileSilent, Any},
	{unix.SOL_IP, unix.IP_MTU_DISCOVER, "IP_MTU_DISCOVER", 4, WhileSilent, Any},
	{unix.SOL_IP, unix.IP_RECVERR, "IP_RECVERR", 4, WhileSilent, Any},
	{unix.SOL_IP, unix.IP_RECVTOS, "IP_RECVTOS", 4, WhileSilent, Any},
	{unix.SOL_IP, unix.IP_RECVTTL, "IP_RECVTTL", 4, WhileSilent, Any},
	{unix.SOL_IP, unix.IP_PKTINFO, "IP_PKTINFO", 4, WhileSilent, Any},
	{unix.SOL_IP, unix.IP_MULTICAST_LOOP, "IP_MULTICAST_LOOP", 4, WhileSilent, Any},
	{unix.SOL_IP, unix.IP_MULTICAST_ALL, "IP_MULTICAST_ALL", 4, WhileSilent, Any},
	{unix.SOL_IP, unix.IP_RECVOPTS, "IP_RECVOPTS", 4, WhileSilent, Any},
	{unix.SOL_IP, unix.IP_RETOPTS, "IP_RETOPTS", 4, WhileSilent, Any},
	{unix.SOL_IP, unix.IP_RECVORIGDSTADDR, "IP_RECVORIGDSTADDR", 4, WhileSilent, Any},
	{unix.SOL_IP, unix.IP_CHECKSUM, "IP_CHECKSUM", 4, WhileSilent, Any},
	{unix.SOL_IP, unix.IP_PASSSEC, "IP_PASSSEC", 4, WhileSilent, Any},
	{unix.SOL_IP, unix.IP_RECVERR_RFC4884, "IP_RECVERR_RFC4884", 4, WhileSilent, Any},

	{unix.SOL_IPV6, unix.IPV6_TCLASS, "IPV6_TCLASS", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_UNICAST_HOPS, "IPV6_UNICAST_HOPS", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_MINHOPCOUNT, "IPV6_MINHOPCOUNT", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_MTU_DISCOVER, "IPV6_MTU_DISCOVER", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_RECVERR, "IPV6_RECVERR", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_AUTOFLOWLABEL, "IPV6_AUTOFLOWLABEL", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, ipv6FlowinfoSend, "IPV6_FLOWINFO_SEND", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_RECVTCLASS, "IPV6_RECVTCLASS", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_RECVHOPLIMIT, "IPV6_RECVHOPLIMIT", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_RECVPKTINFO, "IPV6_RECVPKTINFO", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_ADDR_PREFERENCES, "IPV6_ADDR_PREFERENCES", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_MULTICAST_LOOP, "IPV6_MULTICAST_LOOP", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_MULTICAST_ALL, "IPV6_MULTICAST_ALL", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_RECVHOPOPTS, "IPV6_RECVHOPOPTS", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_RECVDSTOPTS, "IPV6_RECVDSTOPTS", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_RECVRTHDR, "IPV6_RECVRTHDR", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_RECVORIGDSTADDR, "IPV6_RECVORIGDSTADDR", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_RECVFRAGSIZE, "IPV6_RECVFRAGSIZE", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_RECVPATHMTU, "IPV6_RECVPATHMTU", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_DONTFRAG, "IPV6_DONTFRAG", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, ipv6RecvErrRFC4884, "IPV6_RECVERR_RFC4884", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, ipv6Flowinfo, "IPV6_FLOWINFO", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_2292PKTINFO, "IPV6_2292PKTINFO", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_2292HOPLIMIT, "IPV6_2292HOPLIMIT", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_2292HOPOPTS, "IPV6_2292HOPOPTS", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_2292DSTOPTS, "IPV6_2292DSTOPTS", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_2292RTHDR, "IPV6_2292RTHDR", 4, WhileSilent, IPv6},
	{unix.SOL_IPV6, unix.IPV6_ROUTER_ALERT_ISOLATE, "IPV6_ROUTER_ALERT_ISOLATE", 4, WhileSilent, IPv6},

	// Urgent data is read and made without it.
	{unix.SOL_SOCKET, unix.SO_OOBINLINE, "SO_OOBINLINE", 4, AtLast, Any},
	// IP_TOS sets it, too.
	{unix.SOL_SOCKET, unix.SO_PRIORITY, "SO_PRIORITY", 4, AtLast, Any},
	// Its timer starts when it is set, if there is a connection.
	{unix.SOL_SOCKET, unix.SO_KEEPALIVE, "SO_KEEPALIVE", 4, AtLast, Any},
	{unix.SOL_SOCKET, unix.SO_INCOMING_CPU, "SO_INCOMING_CPU", 4, AtLast, Any},
	{unix.SOL_SOCKET, unix.SO_ATTACH_REUSEPORT_CBPF, "SO_ATTACH_REUSEPORT_CBPF", steeringBytes, AtLast, Hidden},
}

// noFCS has an effect only on packet sockets, but every socket stores it.
var noFCS = []Kind{{unix.SOL_SOCKET, unix.SO_NOFCS, "SO_NOFCS", 4, WhileSilent, IfSet}}

// OnlyIPv6 reports options of a socket that takes no IPv4 (IPV6_V6ONLY).
func OnlyIPv6(all []Option) bool { return IsSet(all, unix.SOL_IPV6, unix.IPV6_V6ONLY) }

// IsSet reports one that is there and not 0.
func IsSet(all []Option, level, name int) bool {
	return slices.ContainsFunc(Value(all, level, name), func(b byte) bool { return b != 0 })
}
