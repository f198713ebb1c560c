package tcprepair

import (
	"errors"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

// A connection that cannot go on is ended for both: nobody waits for ever, or takes what follows a gap.
func TestReset(t *testing.T) {
	for _, f := range families {
		t.Run(f.name, func(t *testing.T) {
			inettest.EnterNetwork(t)
			server, client := f.connect(t)
			server.write("hello")
			client.read(len("hello"))
			_, moved := server.take(true)
			if err := Reset(moved.fd); err != nil {
				t.Fatal(err)
			}
			for _, e := range []end{client, moved} {
				if _, err := inettest.Read(e.fd, make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
					t.Errorf("reading: %v", err)
				}
			}
		})
	}
}

// A socket that cannot be brought to its end is not left in repair mode.
func TestArriveFails(t *testing.T) {
	inettest.EnterNetwork(t)
	s := &Socket{State: Closed, Ended: true, Local: netip.MustParseAddrPort("203.0.113.1:7000")} // to which there is no way
	fd := must(s.socket())
	defer unix.Close(fd)
	if err := unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_ON); err != nil {
		t.Fatal(err)
	}
	if err := Arrive(fd, s); err == nil || must(unix.GetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR)) != 0 {
		t.Errorf("it is in repair mode, after %v", err)
	}
}

// Who has no socket on the new host hears of it.
func TestRefuse(t *testing.T) {
	for _, f := range families {
		for _, c := range stateCases[:2] { // those in which connections wait to be accepted
			t.Run(f.name+"/"+c.state.String(), func(t *testing.T) {
				inettest.EnterNetwork(t)
				server, client := f.connect(t)
				client.write("hello")
				c.enter(server, client)
				server.awaitState(c.state)
				if c.state == CloseWait {
					client.awaitState(FinWait2) // the window was last told behind the FIN
				}
				s := must(Dump(server.fd))
				if err := errors.Join(Discard(server.fd), s.Refuse(false)); err != nil {
					t.Fatal(err)
				}
				if _, err := inettest.Read(client.fd, make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
					t.Errorf("reading: %v", err)
				}
			})
		}
	}
}
