// Package network manages the host's side of the network: its service addresses ([Addresses]), the forwarding of
// connections whose address stays ([Guests]), probes of the paths to other hosts, and the upkeep of firewall
// tables and tunnel peers ([Host]). Sockets are the engine's.
//
// Any goroutine may call the package. Errors meant for coordinators are gRPC statuses.
package network
