package worker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"time"
)

// lingerTimeout bounds the background work of a finished migration.
const lingerTimeout = 40 * time.Second

// A server is the worker's side.
type server struct {
	agent *peer
	pages *net.UnixConn

	mu      sync.Mutex
	closers []func() // wait for the engine's background work
}

// Main is the worker process. It returns when the agent hangs up.
func Main() error {
	calls, err1 := connOf(callsFD)
	pages, err2 := connOf(pagesFD)
	if err := errors.Join(err1, err2); err != nil {
		return fmt.Errorf("%s is started by the agent only: %w", Name, err)
	}
	s := &server{agent: newPeer(calls), pages: pages}
	if err := delegateTables(s.agent); err != nil {
		return err
	}
	(&sourceServer{server: s}).register()
	(&targetServer{server: s}).register()
	serve(s.agent, callFinish, s.finish)
	s.agent.read(calls)
	return nil
}

func (s *server) onFinish(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closers = append(s.closers, f)
}

func (s *server) finish(ctx context.Context, _ none) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	done := make(chan struct{})
	go func() {
		defer close(done)
		for _, f := range s.closers {
			f()
		}
	}()
	select {
	case <-done:
	case <-ctx.Done():
	case <-time.After(lingerTimeout):
	}
	return nil
}

// save is the engine's Save.
func (s *server) save(plan json.RawMessage) error {
	return notify(context.Background(), s.agent, onSave, []byte(plan))
}

// onHost returns a path by which the worker reaches a path of the host.
func onHost(path string) string {
	if path == "" {
		return ""
	}
	return fmt.Sprintf("/proc/%d/root%s", os.Getppid(), path)
}

// A pageConn is the proxied page stream, with the addresses of the real one.
type pageConn struct {
	net.Conn
	ends endpoints
}

func (c pageConn) LocalAddr() net.Addr  { return net.TCPAddrFromAddrPort(c.ends.Local) }
func (c pageConn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.ends.Remote) }
