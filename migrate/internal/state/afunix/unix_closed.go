package afunix

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/unixsock"
	"github.com/pagurus-project/pagurus/parasite"
)

// A client can send its data and close before its connection is accepted. Only accept(2) reveals that data and the client's
// credentials, so the source reads them after the commit. A short-lived process on the destination then connects as the
// same user, sends the data and exits.

// acceptNext accepts the first connection of a listener, and reports whether its client has closed.
func acceptNext(listener int) (fd int, closed bool, err error) {
	if fd, err = unixsock.AcceptQueued(listener); err != nil {
		return -1, false, err
	}
	var st unix.Stat_t
	var state unixsock.State
	if err = unix.Fstat(fd, &st); err == nil {
		state, err = unixsock.Look(uint32(st.Ino))
	}
	if err != nil {
		return -1, false, errors.Join(err, unix.Close(fd))
	}
	return fd, state.Peer == 0, nil
}

// drainMixed empties the queue of a listener that has closed clients.
func drainMixed(m *image.Image, listener kind.HeldFile, queues *image.AcceptQueues) error {
	own, err := listener.Duplicate()
	if err != nil {
		return err
	}
	defer unix.Close(own)
	s := &m.Sockets[listener.Socket]
	open := s.Clients
	for range len(s.Clients) + s.ClosedClients {
		fd, closed, err := acceptNext(own)
		if err != nil {
			return err
		}
		var sent image.SentAhead
		switch {
		case closed:
			sent.Socket = listener.Socket
			if sent.Closed, err = readClosedClient(fd); err == nil {
				sent.Queue, err = readAccepted(fd, s.Type, true)
			}
		case len(open) == 0:
			err = errors.New("the accept queue has changed")
		default:
			sent.Socket, open = open[0], open[1:]
			sent.Queue, err = readAccepted(fd, s.Type, m.Sockets[sent.Socket].Shutdown&shutSend != 0)
		}
		if err := errors.Join(err, unix.Close(fd)); err != nil {
			return err
		}
		queues.Sent = append(queues.Sent, sent)
	}
	return nil
}

func readClosedClient(fd int) (*image.ClosedClient, error) {
	peer, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil {
		return nil, fmt.Errorf("reading SO_PEERCRED: %w", err)
	}
	name, err := unixsock.PeerName(fd)
	return &image.ClosedClient{UID: peer.Uid, GID: peer.Gid, Name: name}, err
}

// requeueClosed puts the connections of closed clients into the queue of a listener.
func requeueClosed(listener int, c *AheadClient, all []image.SentAhead) (err error) {
	tracer := parasite.NewTracer()
	defer func() { err = errors.Join(err, tracer.Close()) }() // which ends the process
	ctx := context.Background()
	p, err := tracer.Launch(ctx)
	if err != nil {
		return err
	}
	missing := c.Closed
	for i := range all {
		if sent := &all[i]; sent.Socket == c.Socket && sent.Closed != nil && missing > 0 {
			if err := requeue(ctx, p, listener, sent); err != nil {
				return err
			}
			missing--
		}
	}
	if missing > 0 {
		return fmt.Errorf("the data of %d closed clients was not received from the source", missing)
	}
	return nil
}

func requeue(ctx context.Context, p *parasite.Process, listener int, sent *image.SentAhead) error {
	typ, err := unix.GetsockoptInt(listener, unix.SOL_SOCKET, unix.SO_TYPE)
	if err != nil {
		return err
	}
	client, err := NewSocket(typ | unix.SOCK_NONBLOCK)
	if err != nil {
		return err
	}
	defer unix.Close(client)
	if err := bindUnlinked(client, sent.Closed.Name); err != nil {
		return err
	}
	files, name := []int{client}, []byte("/proc/self/fd/2")
	if file, err := unix.IoctlRetInt(listener, unixsock.SIOCUNIXFILE); err == nil {
		defer unix.Close(file)
		files = append(files, file)
	} else if name, err = unixsock.AbstractName(listener); err != nil {
		return err
	}
	b := p.First().Batch(ctx)
	b.Call(unix.SYS_CLOSE_RANGE, 0, 1<<30, 0)
	b.Call(unix.SYS_SETGROUPS, 0, 0)
	if err := b.RunAll(ctx); err != nil {
		return err
	}
	if _, err := kind.Give(ctx, p, files...); err != nil {
		return err
	}
	b = p.First().Batch(ctx)
	kind.Peer{UID: sent.Closed.UID, GID: sent.Closed.GID}.As(b, func() {
		b.Call(unix.SYS_SETFSUID, 0) // the file's mode may have changed since
		addConnect(b, name)
	})
	b.Call(unix.SYS_CLOSE_RANGE, 0, uintptr(len(files)), 0)
	if err := errors.Join(b.RunAll(ctx), makeRoom(client)); err != nil {
		return fmt.Errorf("reconnecting a closed client: %w", err)
	}
	for i := range sent.Queue {
		if err := sendAs(client, nil, &sent.Queue[i], nil); err != nil {
			return err
		}
	}
	return nil
}

// bindUnlinked gives a socket a name that no file leads to. It leaves out an abstract name that is in use.
func bindUnlinked(fd int, name []byte) error {
	staged, err := unixsock.PlanUnlinked(name, os.TempDir())
	if err == nil {
		err = staged.Bind(fd, unixsock.Access{})
	}
	if errors.Is(err, unix.EADDRINUSE) {
		return nil
	}
	return err
}
