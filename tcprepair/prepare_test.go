package tcprepair

import (
	"errors"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

// peek dumps a connection that goes on afterwards.
func (e end) peek() *Socket {
	e.t.Helper()
	s := must(Dump(e.fd))
	if err := Resume(e.fd, s); err != nil {
		e.t.Fatal(err)
	}
	return s
}

func TestConnectPrepared(t *testing.T) { testConnectPrepared(t, false) }

// A connection that was connected as an idle one and then wakes up keeps its socket.
func TestConnectReprepared(t *testing.T) { testConnectPrepared(t, true) }

func testConnectPrepared(t *testing.T, again bool) {
	t.Helper()
	for _, f := range families {
		t.Run(f.name, func(t *testing.T) {
			inettest.EnterNetwork(t)
			server, client := f.connect(t)
			restorer, earlier := must(NewRestorer()), server.peek()
			prepared := end{t, must(restorer.Prepare(earlier))}

			if err := unix.SetsockoptInt(server.fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1); err != nil {
				t.Fatal(err)
			}
			client.write("read before")
			server.read(len("read before"))
			queued := strings.Repeat("queued ", 1000)
			client.write(queued)
			server.write("sent before")
			client.read(len("sent before"))

			hear := inettest.Silence(t, Priority)
			final := must(Dump(server.fd))
			if !final.FitsPrepared(earlier) {
				t.Fatal("the connection does not fit")
			}
			for _, step := range []func() error{
				func() error { return Discard(server.fd) },
				func() error {
					if !again {
						return nil
					}
					return errors.Join(restorer.Connect(prepared.fd, earlier, earlier), restorer.Settle(prepared.fd, earlier), Disconnect(prepared.fd), Reprepare(prepared.fd, earlier))
				},
				func() error { return restorer.Connect(prepared.fd, final, earlier) },
				func() error { return Arrive(prepared.fd, final.Rest()) },
				func() error { hear(); return Activate(prepared.fd, final.Rest()) },
				func() error { return unix.SetNonblock(prepared.fd, false) },
			} {
				if err := step(); err != nil {
					t.Fatal(err)
				}
			}
			client.write("later")
			if got := prepared.read(len(queued + "later")); got != queued+"later" {
				t.Errorf("read %q", got)
			}
			prepared.write("reply")
			if got := client.read(len("reply")); got != "reply" {
				t.Errorf("the client read %q", got)
			}
			if now := prepared.peek(); now.isTransparent() || !now.FitsPrepared(earlier) || !inet.IsSet(now.Options, unix.SOL_SOCKET, unix.SO_KEEPALIVE) {
				t.Errorf("the options are %v, want %v", now.Options, final.Options)
			}
		})
	}
}

// Prepare sets the segment size and the buffers ahead, which Connect has to correct if they differ.
func TestConnectCorrectsPrepared(t *testing.T) {
	inettest.EnterNetwork(t)
	server, _ := families[0].connect(t)
	inettest.Silence(t, Priority)
	restorer, final := must(NewRestorer()), must(Dump(server.fd))
	if err := Discard(server.fd); err != nil {
		t.Fatal(err)
	}
	describe := func(fd int) (sizes [3]int) {
		for i, option := range [][2]int{{unix.SOL_SOCKET, unix.SO_SNDBUF}, {unix.SOL_SOCKET, unix.SO_RCVBUF}} {
			sizes[i] = must(unix.GetsockoptInt(fd, option[0], option[1]))
		}
		sizes[2] = int(must(unix.GetsockoptTCPInfo(fd, unix.SOL_TCP, unix.TCP_INFO)).Snd_mss)
		if err := Discard(fd); err != nil {
			t.Fatal(err)
		}
		return sizes
	}
	want := describe(must(restorer.Restore(final, true)))
	smaller := *final
	smaller.Negotiated.MSS, smaller.Buffers.Send, smaller.Buffers.Receive = 600, 8192, 8192
	for _, earlier := range []*Socket{final, &smaller} {
		fd := must(restorer.Prepare(earlier))
		if err := restorer.Connect(fd, final, earlier); err != nil {
			t.Fatal(err)
		}
		if got := describe(fd); got != want {
			t.Errorf("prepared with an MSS of %d: the buffers and the MSS are %v, want %v", earlier.Negotiated.MSS, got, want)
		}
	}
}

func TestChangedConnectionDoesNotFit(t *testing.T) {
	inettest.EnterNetwork(t)
	server, client := families[0].connect(t)
	earlier := server.peek()
	if client.peek().FitsPrepared(earlier) {
		t.Error("another local address fits")
	}
	if err := unix.SetsockoptInt(server.fd, unix.SOL_SOCKET, unix.SO_MARK, 1); err != nil {
		t.Fatal(err)
	}
	if server.peek().FitsPrepared(earlier) {
		t.Error("another option fits")
	}
	earlier = server.peek()
	if !server.peek().FitsReprepared(earlier) {
		t.Error("an unchanged connection does not fit the socket that it had")
	}
	if err := unix.SetsockoptInt(server.fd, unix.SOL_TCP, unix.TCP_NODELAY, 1); err != nil {
		t.Fatal(err)
	}
	if now := server.peek(); !now.FitsPrepared(earlier) || now.FitsReprepared(earlier) {
		t.Error("an option that Connect sets must matter only for a socket that was connected before")
	}
}
