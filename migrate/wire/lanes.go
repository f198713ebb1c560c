package wire

import (
	"context"
	"net"
)

// A large round can be sent over further connections (pageserver.LaneSenders):
//
//	Barrier(AskFeatures) ─▶ Placed, with Lanes    once
//	the source opens that many, or fewer
//	Layout, KindLanes, pages on the lanes, Barrier

// MaxLanes bounds their number.
const MaxLanes = 8

// A LaneConn is a page connection that can have lanes. Closing it closes them.
type LaneConn interface {
	net.Conn
	// Lanes returns lanes 1 to n, once. The source dials them, and the destination waits for them.
	Lanes(ctx context.Context, n int) ([]net.Conn, error)
}
