// Package resumable is a connection that outlives those that carry it: when one breaks, the side that has dialled makes
// another, both say how much they have read, and each sends what the other lacks. Readers and writers only wait meanwhile.
//
//	Write ─▶ backlog ─▶ carrier ═══╳═══ carrier ─▶ Read
//	            ▲  └──▶ carrier ═══════ carrier ──┘ │
//	            └────────── acknowledged ───────────┘
//
// Both directions are frames: 8 bytes, big-endian, and then as many bytes of data as these say. With the highest bit set
// they are an acknowledgement instead, of so many bytes since the beginning, those of frames' heads included. Each carrier but
// the first begins with such a count from either side, the one that was dialled first.
//
// A frame without data is the end. That of a carrier is not: the kernel tells a reset or a time-out to one caller, and to the next
// one it looks like an orderly end (sock_error, include/net/sock.h). Who may continue a connection is for the caller to say, as
// carriers come from him.
package resumable
