// Package firewall reads and changes Pagurus's nftables tables.
//
// Reads use the nftables library ([New]). Changes use [Batch], because the
// library cannot encode every expression that we need, cannot set table flags,
// and asks for one acknowledgement per message, which overflows the socket
// buffer on a host with many devices.
//
// A [Protector] keeps the tables in place when the host's firewall is reloaded.
// Other processes in its network namespace must [Delegate] their changes to it.
//
// Without a Protector, functions work in the network namespace of the calling
// thread. With one, the process must stay in a single network namespace, except in [CommitUnprotected]. Any
// goroutine may call them. The package never touches a table of the host's own.
package firewall
