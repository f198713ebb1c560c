// Package pathprobe finds out how two hosts can exchange the packets of forwarded
// connections, by sending such packets.
//
// Both agents run the same steps, in lockstep over an authenticated connection:
//
//  1. Exchange addresses.
//  2. If the hosts share a link, each sends the other a packet in which the source
//     and destination addresses are swapped. An anti-spoofing filter drops it.
//  3. Otherwise, or if that fails, each sends a full-size packet through the tunnel,
//     and both select the tunnel if these arrive. For a detour they test it in any case.
//
// A pair of hosts that has selected the tunnel keeps it. Probes are captured with a
// packet socket and reach no program. Any goroutine may call [Ask] and [Answer].
package pathprobe
