package tcprepair

import (
	"fmt"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

// moveBoth migrates both ends of a connection. edit sees each dump before it is restored.
func moveBoth(t *testing.T, ends *[2]end, edit func(*Socket)) {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	var dumps [2]*Socket
	for _, e := range ends {
		e.deaf()
	}
	for i, e := range ends {
		dumps[i] = must(Dump(e.fd))
		dumps[i].Filter = nil
		edit(dumps[i])
	}
	for _, e := range ends {
		check(Discard(e.fd))
	}
	for i, s := range dumps {
		fd, err := Restore(s, false)
		check(err)
		check(unix.SetNonblock(fd, false))
		ends[i].fd = fd
	}
	for i, s := range dumps {
		check(Activate(ends[i].fd, s.Rest()))
	}
}

// A migration must not open a closed window, or each one lets the peer overfill the buffer further.
func TestClosedWindowStaysClosed(t *testing.T) {
	for _, size := range []uint32{128 << 10, 256 << 10, 512 << 10} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			inettest.EnterNetwork(t)
			var ends [2]end
			var sent [2]string
			ends[0], ends[1] = families[0].connect(t)
			for _, e := range ends {
				if err := (inet.Buffers{Send: size, Receive: size}).Force(e.fd); err != nil {
					t.Fatal(err)
				}
			}
			for move := range 6 {
				for i, e := range ends {
					sent[i] += e.stuff()
				}
				moveBoth(t, &ends, func(s *Socket) {
					const segment = 64 << 10 // by which the kernel may exceed the limit
					if offered := s.Window.ReceiveWindowT + s.Window.ReceiveWindow - s.Receive.Seq; offered > size+segment {
						t.Errorf("after %d moves, a buffer of %d bytes has accepted or offered %d", move, size, offered)
					}
				})
			}
			for i, e := range ends {
				if e.read(len(sent[1-i])) != sent[1-i] {
					t.Errorf("end %d reads other data", i)
				}
			}
		})
	}
}

// A live connection can have windows that TCP_REPAIR_WINDOW rejects.
func TestRejectedWindows(t *testing.T) {
	for name, edit := range map[string]func(*Socket){
		"update beyond the window": func(s *Socket) { s.Window.SendWL1 = s.Receive.end() + s.Window.ReceiveWindow + 1 },
		"maximum below the window": func(s *Socket) { s.Window.SendWindow, s.Window.MaxWindow = 2000, 1000 },
	} {
		t.Run(name, func(t *testing.T) {
			inettest.EnterNetwork(t)
			var ends [2]end
			ends[0], ends[1] = families[0].connect(t)
			sent := ends[0].stuff()
			moveBoth(t, &ends, edit)
			if ends[1].read(len(sent)) != sent {
				t.Error("the peer reads other data")
			}
		})
	}
}
