package transport

import (
	"crypto/tls"
	"net"
	"sync"
)

// A coalescedConn sends the TLS records of one large write with one system call.
// crypto/tls makes one for every 16 KiB, which costs more than the encryption.
type coalescedConn struct {
	*tls.Conn
	below   *gatherer
	writing sync.Mutex
}

const (
	tlsRecordBytes = 16 << 10
	// maxGatheredBytes keeps the buffer within a core's cache.
	maxGatheredBytes = 256 << 10
)

func coalescedClient(conn net.Conn, config *tls.Config) *coalescedConn {
	below := &gatherer{Conn: conn}
	return &coalescedConn{Conn: tls.Client(below, config), below: below}
}

func (c *coalescedConn) Write(p []byte) (written int, err error) {
	c.writing.Lock()
	defer c.writing.Unlock()
	if len(p) <= tlsRecordBytes {
		return c.Conn.Write(p)
	}
	for written < len(p) {
		c.below.begin()
		n, err := c.Conn.Write(p[written:min(len(p), written+maxGatheredBytes)])
		if flushErr := c.below.flush(); err == nil {
			err = flushErr
		}
		if err != nil {
			return written, err
		}
		written += n
	}
	return written, nil
}

// A gatherer collects the writes between begin and flush.
type gatherer struct {
	net.Conn

	mu        sync.Mutex // a TLS read can also write
	gathering bool
	buf       []byte
	failed    error // a record may have been cut short
}

func (g *gatherer) begin() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.gathering = true
}

func (g *gatherer) Write(p []byte) (int, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case g.failed != nil:
		return 0, g.failed
	case !g.gathering:
		return g.Conn.Write(p)
	}
	g.buf = append(g.buf, p...)
	return len(p), nil
}

func (g *gatherer) flush() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.buf) > 0 {
		_, g.failed = g.Conn.Write(g.buf)
	}
	g.gathering, g.buf = false, g.buf[:0]
	return g.failed
}
