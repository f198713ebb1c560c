package resumable

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// A pair is both sides of a connection by loopback.
type pair struct {
	dialler, dialled *Conn
	resumed, again   atomic.Uint64
	down, refusing   atomic.Bool
	carries          atomic.Int64 // bytes that a new carrier of the dialler's writes before it is reset; 0: all
}

type brittle struct {
	net.Conn
	left int64
}

func reset(conn net.Conn) {
	_ = conn.(*net.TCPConn).SetLinger(0)
	conn.Close()
}

func (b *brittle) Write(p []byte) (int, error) {
	if b.left -= int64(len(p)); b.left >= 0 {
		return b.Conn.Write(p)
	}
	n, _ := b.Conn.Write(p[:max(0, int64(len(p))+b.left)])
	reset(b.Conn)
	return n, errors.New("reset")
}

func newPair(t testing.TB, patience time.Duration, carries int64) *pair {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &pair{}
	p.carries.Store(carries)
	dial := func(context.Context) (net.Conn, error) {
		if p.down.Load() {
			return nil, errors.New("no route")
		}
		conn, err := net.Dial("tcp", l.Addr().String())
		if n := p.carries.Load(); err == nil && n > 0 {
			conn = &brittle{conn, rand.Int64N(n)}
		}
		return conn, err
	}
	here, err := dial(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	there, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	p.dialled = New(there, Config{Patience: patience, Greeting: time.Minute})
	p.dialler = New(here, Config{Patience: patience, Greeting: time.Minute, Redial: dial, Resumed: func(_ error, again uint64) {
		p.resumed.Add(1)
		p.again.Store(max(p.again.Load(), again))
	}})
	var serving sync.WaitGroup
	serving.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			if p.refusing.Load() {
				conn.Close()
				continue
			}
			serving.Go(func() { _ = p.dialled.Continue(conn) })
		}
	})
	t.Cleanup(func() {
		l.Close()
		p.dialler.Close()
		p.dialled.Close()
		serving.Wait()
	})
	return p
}

func (p *pair) reset() {
	carrier, _ := p.dialler.present()
	reset(carrier)
}

// TestBreaks: both directions are full, and carriers break anywhere, also while they are introduced.
func TestBreaks(t *testing.T) {
	for _, c := range []struct{ bytes, carries, piece int64 }{{48 << 20, 6 << 20, 1 << 20}, {2000, 200, 30}} {
		p := newPair(t, time.Minute, c.carries)
		want := make([]byte, c.bytes)
		_, _ = rand.NewChaCha8([32]byte{}).Read(want)
		var writing, reading sync.WaitGroup
		for _, conn := range []*Conn{p.dialler, p.dialled} {
			writing.Go(func() {
				for left := want; len(left) > 0; {
					n, err := conn.Write(left[:min(int64(len(left)), 1+rand.Int64N(c.piece))])
					if err != nil {
						t.Error(err)
						return
					}
					left = left[n:]
				}
			})
			reading.Go(func() {
				got := make([]byte, len(want))
				if n, err := io.ReadFull(conn, got); err != nil || !bytes.Equal(got, want) {
					t.Errorf("%d bytes have come, which are not those that were written: %v", n, err)
				}
				go func() { _, _ = io.Copy(io.Discard, conn) }() // as who writes should
			})
		}
		reading.Wait()
		writing.Wait()
		if p.resumed.Load() < 3 {
			t.Errorf("it was resumed %d times", p.resumed.Load())
		}
	}
}

// TestOnlyWhatIsMissing is sent again, and kept.
func TestOnlyWhatIsMissing(t *testing.T) {
	p := newPair(t, time.Minute, 0)
	piece := make([]byte, 32<<10)
	cross := func(from, to *Conn, n int) {
		t.Helper()
		var writing sync.WaitGroup
		writing.Go(func() { _, _ = from.Write(piece[:n]) })
		if _, err := io.ReadFull(to, make([]byte, n)); err != nil {
			t.Fatal(err)
		}
		writing.Wait()
	}
	for range 500 {
		cross(p.dialler, p.dialled, len(piece))
	}
	cross(p.dialled, p.dialler, 1) // behind the acknowledgements
	if kept := p.dialler.backlog.end - p.dialler.backlog.first; kept > acknowledgeBytes+2*chunkBytes {
		t.Errorf("%d bytes are kept", kept)
	}
	p.reset()
	cross(p.dialler, p.dialled, 100)
	if n := p.again.Load(); p.resumed.Load() != 1 || n > 100+headBytes {
		t.Errorf("resumed %d times, with %d bytes", p.resumed.Load(), n)
	}
}

func TestEnds(t *testing.T) {
	read := func(c *Conn) error { _, err := io.ReadAll(c); return err }
	t.Run("closed", func(t *testing.T) {
		p := newPair(t, time.Hour, 0)
		_, _ = p.dialled.Write([]byte("last words"))
		p.dialled.Close()
		if got, err := io.ReadAll(p.dialler); string(got) != "last words" || err != nil {
			t.Errorf("%q, %v", got, err)
		}
	})
	t.Run("refused", func(t *testing.T) {
		p := newPair(t, time.Hour, 0)
		p.refusing.Store(true)
		p.reset()
		if err := read(p.dialler); !errors.Is(err, ErrRefused) {
			t.Error(err)
		}
	})
	t.Run("patience", func(t *testing.T) {
		p := newPair(t, time.Hour, 0)
		p.down.Store(true)
		p.reset()
		p.dialled.SetPatience(0)
		defer time.AfterFunc(10*time.Millisecond, func() { p.dialler.SetPatience(time.Millisecond) }).Stop()
		for _, c := range []*Conn{p.dialler, p.dialled} {
			if err := read(c); err == nil || !strings.Contains(err.Error(), "reconnecting timed out") {
				t.Error(err)
			}
		}
	})
	t.Run("deadline", func(t *testing.T) {
		p := newPair(t, time.Hour, 0)
		p.down.Store(true)
		p.reset()
		defer time.AfterFunc(10*time.Millisecond, func() { _ = p.dialler.SetDeadline(time.Unix(1, 0)) }).Stop()
		if err := read(p.dialler); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Error(err)
		}
		p.down.Store(false)
		_ = p.dialler.SetDeadline(time.Time{})
		if _, err := p.dialler.Write([]byte{1}); err != nil {
			t.Error(err)
		}
	})
}

// TestBacklogIsBounded where nothing is acknowledged.
func TestBacklogIsBounded(t *testing.T) {
	var b backlog
	for piece := make([]byte, chunkBytes); b.end < maxBacklogBytes+8*chunkBytes; {
		b.add(0, piece)
	}
	if _, ok := b.since(0); ok || len(b.chunks)+len(b.spare) > maxBacklogBytes/chunkBytes+2 {
		t.Errorf("%d chunks are kept", len(b.chunks))
	}
}
