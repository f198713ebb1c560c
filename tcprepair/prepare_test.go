package tcprepair

import (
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

func TestConnectPrepared(t *testing.T) {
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
				func() error { return restorer.Connect(prepared.fd, final) },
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
}
