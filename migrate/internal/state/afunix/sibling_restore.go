package afunix

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/osthread"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/unixsock"
)

// Two siblings restore a connection in three steps:
//
//  1. One creates it, as if its peer had gone, and passes both ends to the other.
//  2. Each fills its own queue through the other's end.
//  3. When both have done so, each sets the options of its own end and shuts it down.

// endKey names one end of a connection in an exchange: the socket itself, or its peer.
func endKey(s *image.Socket, own bool) string {
	return fmt.Sprint("end ", s.Sibling.ID, " ", s.Sibling.Creates == own)
}

// receiverKey names a bound datagram socket. inode is that of its file on the source.
func receiverKey(name []byte, inode uint64) string { return fmt.Sprintf("receiver %q %d", name, inode) }

func connectsSibling(s *image.Socket) bool { return s.Sibling != nil && s.Type != unix.SOCK_DGRAM }

// shareSockets is the first step. It also offers the bound datagram sockets, which do not know who is connected to them.
func shareSockets(r *kind.TreeRestore) error {
	made, give := restoredSockets(r), make(map[string]int)
	var want []string
	for i := range r.Image.Sockets {
		s := &r.Image.Sockets[i]
		if s.Type == unix.SOCK_DGRAM && r.Exchange != nil && s.File != nil {
			give[receiverKey(s.Name, s.File.Inode)] = made.sockets[i]
		} else if s.Type == unix.SOCK_DGRAM && r.Exchange != nil && isAbstract(s.Name) {
			give[receiverKey(s.Name, 0)] = made.sockets[i]
		}
		switch {
		case s.Sibling == nil:
		case s.Type == unix.SOCK_DGRAM:
			want = append(want, receiverKey(s.Sibling.Name, s.Sibling.ID))
		case s.Sibling.Creates:
			give[endKey(s, true)], give[endKey(s, false)] = made.sockets[i], made.lostPeers[i]
		default:
			want = append(want, endKey(s, true), endKey(s, false))
		}
	}
	got, err := exchange(r, give, want)
	for i := 0; len(got) > 0; i++ {
		switch s := &r.Image.Sockets[i]; {
		case s.Sibling == nil || s.Sibling.Creates:
		case s.Type == unix.SOCK_DGRAM:
			made.receivers[i], got = got[0], got[1:]
		default:
			made.sockets[i], made.lostPeers[i], got = got[0], got[1], got[2:]
			err = errors.Join(err, nameSocket(r, i, made.sockets[i]))
		}
	}
	return err
}

// awaitFilled ends the second step.
func awaitFilled(r *kind.TreeRestore) error {
	give := make(map[string]int)
	var want []string
	for i := range r.Image.Sockets {
		if s := &r.Image.Sockets[i]; connectsSibling(s) {
			give["filled "+endKey(s, true)], want = -1, append(want, "filled "+endKey(s, false))
		}
	}
	_, err := exchange(r, give, want)
	return err
}

func exchange(r *kind.TreeRestore, give map[string]int, want []string) ([]int, error) {
	if len(give)+len(want) == 0 {
		return nil, nil
	} else if r.Exchange == nil {
		return nil, errors.New("a unix socket is connected to another container, but the migration has none")
	}
	got, err := r.Exchange(r.Context(), give, want)
	if err != nil {
		return nil, fmt.Errorf("exchanging unix sockets with the other containers: %w", err)
	}
	return got, nil
}

// connectAsSibling connects from this process. Like the sibling, it is outside the PID namespace, so SO_PEERCRED reports the PID 0.
func connectAsSibling(p kind.Peer, client, listener int) error {
	name, release, err := unixsock.Address(listener)
	if err != nil {
		return err
	}
	defer release()
	return osthread.Do(func() error { // the wrappers of these calls would change all threads
		const keep = ^uintptr(0)
		for _, call := range [][4]uintptr{
			{unix.SYS_SETGROUPS}, {unix.SYS_SETRESGID, keep, uintptr(p.GID), keep}, {unix.SYS_SETRESUID, keep, uintptr(p.UID), keep}, {unix.SYS_SETFSUID},
		} {
			if _, _, errno := unix.RawSyscall(call[0], call[1], call[2], call[3]); errno != 0 {
				return os.NewSyscallError("changing a thread's user", errno)
			}
		}
		return unixsock.Connect(client, name)
	})
}
