package wire

import (
	"context"
	"net"
)

// A large round can be sent over further connections (pageserver.LaneSenders):
//
//	Barrier(AskLanes) ─▶ Placed, with Lanes       once
//	the source opens that many, or fewer
//	Layout, KindLanes, pages on the lanes, Barrier

// AskLanes is the number of a barrier that asks how many lanes the destination accepts.
const AskLanes = AskLayers - 1

// KindLanes says that the pages of the round follow on the lanes. Its payload is their number, in one byte.
const KindLanes uint8 = 39

// MaxLanes bounds that number.
const MaxLanes = 8

// A LaneConn is a page connection that can have lanes. Closing it closes them.
type LaneConn interface {
	net.Conn
	// Lanes returns lanes 1 to n, once. The source dials them, and the destination waits for them.
	Lanes(ctx context.Context, n int) ([]net.Conn, error)
}
