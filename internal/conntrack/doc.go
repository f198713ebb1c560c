// Package conntrack reads, creates, updates and deletes the connection tracking entries of
// local sockets, including their NAT bindings.
//
// Entries are created as established and assured, with window checks off: netlink
// does not expose the tracked sequence numbers, and TCP checks them anyway. The
// zone is the default one unless it is named. Functions work in the network namespace of the calling
// thread. Only [UDP] and [EachInbound] scan the whole table.
//
// ti-mo/conntrack decodes entries. Requests go through package nfnetlink, because
// that library can neither set a NAT binding nor batch requests, and its Get blocks
// forever with mdlayher/netlink 1.11.
package conntrack
