package target_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/wire"
)

// borrow gets a descriptor of a process that has arrived, until the test ends.
func (d *destination) borrow(f *forgery, fd int) int {
	own := func(fd int, err error) int {
		if err != nil {
			f.t.Fatal(err)
		}
		f.t.Cleanup(func() { unix.Close(fd) })
		return fd
	}
	return own(unix.PidfdGetfd(own(unix.PidfdOpen(d.arrived(f.process.PID), 0)), fd, 0))
}

// next takes a message out of a unix socket, and tells who has sent it.
func next(t *testing.T, fd int) (text string, sender unix.Ucred) {
	t.Helper()
	data, control := make([]byte, 100), make([]byte, unix.CmsgSpace(unix.SizeofUcred))
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PASSCRED, 1); err != nil {
		t.Fatal(err)
	}
	n, _, _, _, err := unix.Recvmsg(fd, data, control, unix.MSG_DONTWAIT)
	if err != nil {
		t.Fatal(err)
	}
	all, err := unix.ParseSocketControlMessage(control)
	if err != nil {
		t.Fatal(err)
	}
	who, err := unix.ParseUnixCredentials(&all[0])
	if err != nil {
		t.Fatal(err)
	}
	return string(data[:n]), *who
}

// A message of nobody does not become the agent's, and under a limit none is another process's.
func TestSendersOfMessages(t *testing.T) {
	truth := honest(t)
	for _, o := range []migrate.Options{limited, {}} {
		d, forged := newDestination(t), truth(t)
		first, second := forged.pair(0)
		forged.Sockets[0].Queue = []image.Message{{Data: []byte("a"), Known: true, PID: 1, UID: his, GID: his}}
		forged.Sockets[1].Queue = []image.Message{{Data: []byte("b")}}
		forged.hold(first)
		forged.hold(second)
		if _, refused := d.tell(o, truth(t), forged, forged); refused != "" {
			t.Fatal(refused)
		}
		if _, who := next(t, d.borrow(forged, 3)); (int(who.Pid) == d.arrived(forged.process.PID)) != o.Unprivileged() {
			t.Errorf("limited to %v, the one of process 1 is of %+v", o.Users, who)
		}
		if _, who := next(t, d.borrow(forged, 4)); who.Pid != 0 {
			t.Errorf("limited to %v, the one of nobody is of %+v", o.Users, who)
		}
	}
}

// A connection with a daemon of root's can have ended. Nobody is to take what is left of it for root's word.
func TestPeerThatHasGone(t *testing.T) {
	testenv.Long(t)
	truth, d := honest(t), newDestination(t)
	forged := truth(t)
	forged.socket(image.Socket{Type: unix.SOCK_STREAM, Ended: true})
	if _, refused := d.tell(limited, truth(t), forged, forged); refused != "" {
		t.Fatal(refused)
	}
	if who, err := unix.GetsockoptUcred(d.borrow(forged, 3), unix.SOL_SOCKET, unix.SO_PEERCRED); err != nil || who.Uid != his || who.Gid != his {
		t.Errorf("its peer was %+v, %v", who, err)
	}
}

// What a client has sent ahead goes by that client, though it is on its way in a socket that leads elsewhere; and not in root's name.
func TestAheadOnItsWay(t *testing.T) {
	testenv.Long(t)
	truth, d := honest(t), newDestination(t)
	name := func(what string) []byte { return fmt.Append(nil, "\x00pagurus-", what, os.Getpid()) }
	victim, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		defer unix.Close(victim)
		err = unix.Bind(victim, &unix.SockaddrUnix{Name: string(name("victim"))})
	}
	if err != nil {
		t.Fatal(err)
	}
	forged := truth(t)
	forged.process.JobStopped = true // it has no memory to run with
	forged.socket(image.Socket{Type: unix.SOCK_STREAM, Listens: true, Backlog: 1, Name: name("listener"), PeerUID: his, PeerGID: his, Clients: []image.Index{2}})
	forged.socket(image.Socket{Type: unix.SOCK_DGRAM, Name: name("carrier"), ToName: name("victim"), Queue: []image.Message{{Data: []byte{1}, Passed: []image.Index{len(forged.Files) + 1}}}})
	forged.Files = append(forged.Files, image.File{Kind: image.FileSocket, Socket: 2})
	forged.Sockets = append(forged.Sockets, image.Socket{Type: unix.SOCK_STREAM, Peer: image.None, To: image.None, Client: &image.Client{Ahead: true, UID: his, GID: his}})
	l, refused := d.tell(limited, truth(t), forged, forged)
	if refused != "" {
		t.Fatal(refused)
	}
	l.say(wire.KindQueues, &image.AcceptQueues{Sent: []image.SentAhead{{Socket: 2, Queue: []image.Message{{Data: []byte("ahead")}}}}})
	if a := d.do(order{Do: "commit"}); a.Error != "" {
		t.Fatal(a.Error)
	}
	if n, _, err := unix.Recvfrom(victim, make([]byte, 100), unix.MSG_DONTWAIT); err == nil {
		t.Fatalf("another has got %d bytes", n)
	}
	accepted, _, err := unix.Accept4(d.borrow(forged, 3), unix.SOCK_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(accepted)
	if text, who := next(t, accepted); text != "ahead" || who.Uid != his {
		t.Errorf("%q of %+v", text, who)
	}
}

// No image has the agent connect to a listener that is full, for which it would wait for ever.
func TestFullListener(t *testing.T) {
	testenv.Long(t)
	truth := honest(t)
	for name, lie := range map[string]func(*forgery){
		"as the sender of its datagrams": func(f *forgery) {
			sender := fmt.Append(nil, "\x00pagurus-sender-", os.Getpid())
			f.socket(image.Socket{Type: unix.SOCK_STREAM, Name: sender})
			f.Sockets[0].Queue = []image.Message{{Data: []byte{1}, From: sender}}
		},
		"as a stream's peer": func(f *forgery) {
			first, second := f.pair(0)
			f.hold(first)
			f.hold(second)
			f.Sockets[3].Type, f.Sockets[3].To = unix.SOCK_DGRAM, 0
		},
	} {
		t.Run(name, func(t *testing.T) {
			forged := truth(t)
			forged.socket(image.Socket{
				Type: unix.SOCK_STREAM, Listens: true, Name: fmt.Append(nil, "\x00pagurus-full-", os.Getpid()), PeerUID: his, PeerGID: his, Clients: []image.Index{1},
			})
			forged.socket(image.Socket{Type: unix.SOCK_STREAM, Client: &image.Client{UID: his, GID: his}})
			lie(forged)
			if _, refused := newDestination(t).tell(limited, truth(t), forged, forged); !strings.Contains(refused, "type") {
				t.Errorf("the destination says %q", refused)
			}
		})
	}
}
