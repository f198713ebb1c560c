// Package hostnet manages the host's side of migrated connections: which of them
// are forwarded and by which path, and their connection tracking entries.
//
// A connection has two names. Its socket flow is what the program sees, and its
// wire flow is what the network sees; they differ under NAT. Packets are captured
// and forwarded by the wire flow, and delivered by the socket flow.
//
// The package never touches a process or a socket. Its state is in the kernel,
// apart from the advertised address and the results of failed path probes. Any
// goroutine may call its functions.
package hostnet
