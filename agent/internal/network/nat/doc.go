// Package nat moves the host's side of the connections of a container on a private bridge: their conntrack
// entries, and the forwarding of those at the host's own address. The sockets themselves are the engine's,
// inside the container's network namespace.
//
// Functions work in the host's network namespace. A [State] is for one goroutine at a time.
package nat
