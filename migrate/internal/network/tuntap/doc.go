// Package tuntap reads and recreates TUN and TAP interfaces: the driver's settings through a descriptor of /dev/net/tun,
// and the link, its addresses and its routes through netlink. It knows nothing of processes.
//
// All functions act on the network namespace of the calling thread and need CAP_NET_ADMIN. An interface that [Create] makes
// disappears with its last descriptor, so a failed restore needs no cleanup.
//
// Source: Documentation/networking/tuntap.rst.
package tuntap
