// Package tunnel carries forwarded connections between two hosts in VXLAN, where
// the network would not deliver their packets as they are.
//
//	client ◀──▶ address owner ◀══ VXLAN ══▶ host of the socket
//
// One device serves all peers. A peer goes through two steps:
//
//  1. [AddPeer]: it may send to the tunnel's port, and probes can reach it.
//  2. [Select]: its addresses become static neighbours of the device. Package
//     forward then sends packets for that host into the tunnel, and [RouteReplies]
//     does the same for local sockets that use one of its addresses.
//
// The firewall drops every packet from the tunnel that does not belong to a
// migrated connection or a [Detour]. The tunnel is not encrypted: it carries packets that also
// cross the network between the client and the address owner.
//
// Replies are sized to fit the tunnel. A client's full-size packet cannot be, so
// the outer packet is fragmented. The kernel does that only for IPv4, which is why
// the tunnel needs IPv4 between the hosts. It carries both versions.
//
// All state is in the kernel and survives the agent. Functions work in the network
// namespace of the calling thread, and any goroutine may call them.
package tunnel
