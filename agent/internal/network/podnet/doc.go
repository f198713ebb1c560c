// Package podnet keeps the connections of a Kubernetes pod alive although its replacement has another address.
// The engine restores the sockets with the new address. Their packets then take two paths in turn:
//
//	forwarded   peer ◀─▶ old sandbox ◀══ tunnel ══▶ new sandbox      the old sandbox rewrites the address
//	repointed   peer ◀─▶ peer's node ◀────────────▶ new sandbox      a conntrack entry does
//
// The old address then stays an alias of the new one, for other pods (alias_linux.go) and for the pod itself (retain_linux.go).
//
// All state is in the kernel and survives the agent. Functions work in the network namespace of the calling thread:
// the old sandbox (source_linux.go), the new one (replacement_linux.go) or a node (repoint_linux.go). Any goroutine may call them.
package podnet
