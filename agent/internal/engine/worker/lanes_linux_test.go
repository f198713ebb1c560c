package worker

import (
	"context"
	"io"
	"net"
	"os"
	"testing"
)

type fixedLanes struct {
	net.Conn
	lanes []net.Conn
}

func (c fixedLanes) Lanes(_ context.Context, n int) ([]net.Conn, error) { return c.lanes[:n], nil }

func TestLanesAreProxied(t *testing.T) {
	agent, worker, _ := connected(t)
	var stream fixedLanes
	var remote []net.Conn
	for range 3 {
		near, far := net.Pipe()
		stream.lanes, remote = append(stream.lanes, near), append(remote, far)
	}
	w := &process{peer: agent, exited: make(chan struct{})}
	w.proxyLanes(stream)
	lanes, err := laneConn{agent: worker, agentPID: os.Getpid()}.Lanes(t.Context(), len(remote))
	if err != nil || len(lanes) != len(remote) {
		t.Fatalf("%d lanes, %v", len(lanes), err)
	}
	for i, lane := range lanes {
		defer lane.Close()
		for _, ends := range [][2]net.Conn{{lane, remote[i]}, {remote[i], lane}} {
			got := make([]byte, 1)
			if _, err := ends[0].Write([]byte{byte(i)}); err != nil {
				t.Fatal(err)
			}
			if _, err := io.ReadFull(ends[1], got); err != nil || got[0] != byte(i) {
				t.Errorf("lane %d carried %v, %v", i, got, err)
			}
		}
	}
	close(w.exited)
	for i, far := range remote {
		if rest, err := io.ReadAll(far); err != nil || len(rest) > 0 {
			t.Errorf("lane %d after the worker's exit: %v, %v", i, rest, err)
		}
	}
}
