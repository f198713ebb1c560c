package inet

import (
	"slices"

	"golang.org/x/sys/unix"
)

// What x/sys/unix lacks, of include/uapi/linux/udp.h.
const (
	udpNoCheck6TX = 101
	udpNoCheck6RX = 102
)

// reuse is SO_REUSEADDR where there is no repair mode.
var reuse = []Kind{{unix.SOL_SOCKET, unix.SO_REUSEADDR, "SO_REUSEADDR", 4, BeforeBind, Any}}

// datagram are the kinds that all internet sockets of datagrams have beside internet. Not
// among them: what names a device by a number, which is another one on another host
// (IP_UNICAST_IF, IPV6_MULTICAST_IF, ...).
var datagram = []Kind{
	{unix.SOL_IP, unix.IP_MULTICAST_TTL, "IP_MULTICAST_TTL", 4, WhileSilent, Any},
	{unix.SOL_IP, unix.IP_RECVFRAGSIZE, "IP_RECVFRAGSIZE", 4, WhileSilent, Any},
	{unix.SOL_IPV6, unix.IPV6_MULTICAST_HOPS, "IPV6_MULTICAST_HOPS", 4, WhileSilent, IPv6},
}

// last are those that would spoil what comes before, and that change by it: each look at a queue moves
// the one (Linux 6.9), and the other keeps filters from being attached.
var last = []Kind{
	{unix.SOL_SOCKET, unix.SO_PEEK_OFF, "SO_PEEK_OFF", 4, AtLast, Any},
	{unix.SOL_SOCKET, unix.SO_LOCK_FILTER, "SO_LOCK_FILTER", 4, AtLast, Any},
}

// UDP is what its sockets have.
var UDP = newTable(slices.Concat(reuse, internet, datagram, noFCS, []Kind{
	{unix.SOL_UDP, udpNoCheck6TX, "UDP_NO_CHECK6_TX", 4, WhileSilent, Any},
	{unix.SOL_UDP, udpNoCheck6RX, "UDP_NO_CHECK6_RX", 4, WhileSilent, Any},
	{unix.SOL_UDP, unix.UDP_SEGMENT, "UDP_SEGMENT", 4, WhileSilent, Any},
	{unix.SOL_UDP, unix.UDP_GRO, "UDP_GRO", 4, WhileSilent, Any},
	{unix.SOL_UDP, unix.UDP_CORK, "UDP_CORK", 4, AtLast, Any},
}, last)...)
