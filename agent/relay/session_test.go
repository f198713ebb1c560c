package relay

import (
	"errors"
	"io"
	"net"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// halfClosed is a connection that is read from elsewhere: its peer can end what he says, and listen on, as TLS does for a moment.
type halfClosed struct {
	net.Conn
	from net.Conn
}

func (c halfClosed) Read(p []byte) (int, error) { return c.from.Read(p) }

// The end of a connection is not that of its stream. Told so of a life, the other side would kill the process.
func TestEndOfConnection(t *testing.T) {
	var ends [2]int
	if err := unix.Pipe2(ends[:], unix.O_CLOEXEC|unix.O_NONBLOCK); err != nil {
		t.Fatal(err)
	}
	defer unix.Close(ends[1])
	s := &stream{pipe: os.NewFile(uintptr(ends[0]), "pipe")}
	s.record.Input = true
	var err error
	if s.store, err = newStore(0); err != nil {
		t.Fatal(err)
	}
	defer s.close()
	for range 100 {
		hears, says := net.Pipe()
		told, tells := net.Pipe()
		over := make(chan error)
		go func() { over <- s.converse(t.Context(), &link{Conn: halfClosed{tells, hears}}) }()
		if err := errors.Join((&link{Conn: says}).writeHave(0), says.Close()); err != nil {
			t.Fatal(err)
		}
		if said, _ := io.ReadAll(io.LimitReader(told, headerBytes)); len(said) > 0 {
			t.Errorf("it says %v", said)
		}
		if err := <-over; isEnd(err) {
			t.Error(err)
		}
	}
}
