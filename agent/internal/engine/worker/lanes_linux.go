package worker

import (
	"context"
	"errors"
	"net"
	"os"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/wire"
)

// proxyLanes lets the worker ask for the lanes of a page stream. Each gets a socket pair of its own.
func (w *process) proxyLanes(conn wire.LaneConn) {
	onLanes.handle(w.peer, func(ctx context.Context, n int) (fds []int, err error) {
		lanes, err := conn.Lanes(ctx, n)
		if err != nil {
			return nil, err
		}
		for _, lane := range lanes {
			ours, theirs, err := socketPair()
			if err != nil {
				return nil, err
			}
			fds = append(fds, int(theirs.Fd()))
			splice(ours, lane)
			go func() {
				<-w.exited
				_, _ = theirs.Close(), ours.Close()
			}()
		}
		return fds, nil
	})
}

// A laneConn is a proxied page stream that has lanes.
type laneConn struct {
	pageConn
	agent    *peer
	agentPID int
}

// pageStream returns the worker's end of the page stream.
func (s *server) pageStream(ends endpoints) net.Conn {
	if !ends.Lanes {
		return pageConn{s.pages, ends}
	}
	return laneConn{pageConn{s.pages, ends}, s.agent, os.Getppid()}
}

// Lanes implements [wire.LaneConn]. The agent closes them.
func (c laneConn) Lanes(ctx context.Context, n int) (lanes []net.Conn, err error) {
	fds, err := onLanes.call(ctx, c.agent, n)
	if err != nil {
		return nil, err
	}
	for _, theirs := range fds {
		lane, err := connOfAgent(c.agentPID, theirs)
		if err != nil {
			for _, lane := range lanes {
				err = errors.Join(err, lane.Close())
			}
			return nil, err
		}
		lanes = append(lanes, lane)
	}
	return lanes, nil
}

// connOfAgent duplicates a Unix socket that the agent has open.
func connOfAgent(pid, theirs int) (*net.UnixConn, error) {
	fd, err := procfs.Process{PID: pid}.Duplicate(theirs)
	if err != nil {
		return nil, err
	}
	return connOf(fd)
}
