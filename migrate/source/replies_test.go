package source

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// acknowledging writes as it reads, as a connection that can be resumed does.
type acknowledging struct{ net.Conn }

func (c acknowledging) Read(p []byte) (int, error) {
	_, _ = c.Write([]byte{0})
	return c.Conn.Read(p)
}

// A destination that does not read keeps no process from going on.
func TestDeafDestination(t *testing.T) {
	here, there := net.Pipe()
	defer there.Close()
	ctx, fail := context.WithCancelCause(t.Context())
	heard := listen(ctx, acknowledging{here}, fail)
	fail(nil)
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		heard.stop()
	}()
	select {
	case <-stopped:
	case <-time.After(testenv.Timeout):
		t.Fatal("the source listens on")
	}
}
