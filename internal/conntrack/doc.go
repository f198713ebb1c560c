// Package conntrack reads, creates and deletes the connection tracking entries of
// local sockets, including their NAT bindings.
//
// Entries are created as established and assured, with window checks off: netlink
// does not expose the tracked sequence numbers, and TCP checks them anyway. Only
// the default zone is used. Functions work in the network namespace of the calling
// thread, and never scan the whole table.
package conntrack
