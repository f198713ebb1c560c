package afunix

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/unixsock"
)

// A connection that waits in a unix listener to be accepted is made again by its client. What that
// has sent already lies in a socket that has no descriptor: to read it, the connection has to be
// accepted, and that cannot be undone. So it follows after the decision, as what waits in listeners
// of TCP (accept_queue.go).

// noteClients finds the sockets whose connections wait in a listener.
func noteClients(d *kind.TreeDump, e *unixSocketFound) error {
	if e.state.Waiting == 0 {
		return nil
	}
	s := &d.Image.Sockets[e.index]
	var clients []image.Index
	closed := 0
	for _, inode := range e.state.Pending {
		if inode == 0 && d.Last && !d.Inspect { // earlier attempts give the program time to accept them, which changes nothing
			closed++
		}
		if client, inside := dumpedSockets(d).sockets[inode]; inside {
			clients = append(clients, client.index)
		}
	}
	// Those that are on their way there could not be looked at before the decision.
	passed, _ := e.file.Info.Value("scm_fds")
	switch all := len(clients)+closed == int(e.state.Waiting) && (passed == "" || passed == "0"); {
	case !all && d.Inspect:
		d.Warn(migrate.CodeDescriptor, "wait for the program to accept them", "%d connections are in the accept queue of %v, listening on %s", e.state.Waiting, e.file, printable(s.Name))
		if slices.Contains(e.state.Pending, 0) {
			d.Warn(migrate.CodeRecreated, "", "connections of closed clients that are still queued on %v move to the end of the queue, and SO_PEERCRED reports another PID and no supplementary groups for them", e.file)
		}
		return nil
	case !all:
		return fmt.Errorf("%w: %d connections are in the accept queue of process %d at %s", kind.ErrTryAgain, e.state.Waiting, e.file.PID, printable(s.Name))
	}
	s.Clients, s.ClosedClients = clients, closed
	for i := range dumpedSockets(d).unixEnds {
		if c := &dumpedSockets(d).unixEnds[i]; slices.Contains(clients, c.index) {
			c.connection = false
			client := &d.Image.Sockets[c.index]
			client.Ended = false
			client.Client = &image.Client{Ahead: c.state.Sent > 0, PID: c.file.PID, UID: c.file.Stat.Uid, GID: c.file.Stat.Gid}
		}
	}
	return nil
}

// makeClients makes the sockets whose connections wait in a listener, and connects them.
func makeClients(r *kind.TreeRestore, listener int, s *image.Socket) error {
	if len(s.Clients) == 0 {
		return nil
	}
	if err := SetSocketOptions(listener, UnixOptions, s.Options); err != nil { // those inherit some
		return err
	}
	if err := listen(r, peerOf(s), listener, unix.SOMAXCONN); err != nil {
		return err
	}
	for _, index := range s.Clients {
		c := &r.Image.Sockets[index]
		client, err := NewSocket(c.Type | unix.SOCK_NONBLOCK)
		if err != nil {
			return err
		}
		restoredSockets(r).sockets[index] = client
		if err := nameSocket(r, index, client); err != nil {
			return err
		}
		if err := connect(r, kind.Peer{PID: c.Client.PID, UID: c.Client.UID, GID: c.Client.GID}, client, listener, s.Name); err != nil {
			return fmt.Errorf("reconnecting a queued client: %w", err)
		}
	}
	return nil
}

// An AheadClient is a unix socket of a restored tree whose connection waits to be accepted, and
// that has sent something already, which follows.
type AheadClient struct {
	Socket image.Index
	kind.Place
	Shutdown int // that comes after it
	Closed   int `cbor:",omitempty"` // if not 0, the socket is a listener with this many closed clients
}

// AheadClients lists those of an image.
func AheadClients(m *image.Image) (all []AheadClient) {
	for _, h := range kind.HeldFiles(m, func(f *image.File) bool { return f.Kind == image.FileSocket && isAhead(&m.Sockets[f.Socket]) }) {
		all = append(all, AheadClient{Socket: h.Socket, Place: h.Place, Shutdown: m.Sockets[h.Socket].Shutdown})
	}
	for _, h := range kind.HeldFiles(m, func(f *image.File) bool { return f.Kind == image.FileSocket && m.Sockets[f.Socket].ClosedClients > 0 }) {
		all = append(all, AheadClient{Socket: h.Socket, Place: h.Place, Closed: m.Sockets[h.Socket].ClosedClients})
	}
	return all
}

// HasAhead reports an image with such clients.
func HasAhead(m *image.Image) bool { return len(AheadClients(m)) > 0 }

func isAhead(s *image.Socket) bool { return s.Client != nil && s.Client.Ahead }

// DrainClients accepts, at the source, the connections that wait in its listeners, and reads what
// their clients have sent.
func DrainClients(m *image.Image, queues *image.AcceptQueues) {
	places := make(map[image.Index]kind.HeldFile)
	for _, h := range kind.HeldFiles(m, func(f *image.File) bool { return f.Kind == image.FileSocket }) {
		places[h.Socket] = h
	}
	for i := range m.Sockets {
		if m.Sockets[i].ClosedClients > 0 {
			if err := drainMixed(m, places[i], queues); err != nil {
				queues.Lost = append(queues.Lost, fmt.Sprintf("the accept queue of unix socket %s: %v", printable(m.Sockets[i].Name), err))
			}
			continue
		}
		clients := m.Sockets[i].Clients
		if !slices.ContainsFunc(clients, func(c image.Index) bool { return isAhead(&m.Sockets[c]) }) {
			continue
		}
		for _, c := range clients {
			sent, err := acceptClient(places[i], places[c], &m.Sockets[c])
			if err != nil {
				queues.Lost = append(queues.Lost, fmt.Sprintf("data sent to unix socket %s before the connection was accepted: %v", printable(m.Sockets[i].Name), err))
				break
			}
			queues.Sent = append(queues.Sent, image.SentAhead{Socket: c, Queue: sent})
		}
	}
}

func acceptClient(listener, client kind.HeldFile, s *image.Socket) (sent []image.Message, err error) {
	var own [3]int
	for i, h := range []kind.HeldFile{listener, client} {
		if own[i], err = h.Duplicate(); err != nil {
			return nil, err
		}
		defer unix.Close(own[i])
	}
	if own[2], err = unixsock.Accept(own[0], own[1]); err != nil {
		return nil, err
	}
	defer unix.Close(own[2])
	return readAccepted(own[2], s.Type, s.Shutdown&shutSend != 0)
}

// readAccepted reads what the client of an accepted connection has sent.
func readAccepted(fd, typ int, ended bool) (sent []image.Message, err error) {
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PASSCRED, 1); err != nil {
		return nil, err
	}
	queue, err := kind.SocketQueue(fd, typ, ended)
	if err != nil {
		return nil, err
	}
	defer kind.ClosePassed(queue)
	for _, a := range queue {
		if len(a.FDs) > 0 { // kernels before Linux 6.3 do not tell of them in time
			return nil, errors.New("the data includes in-flight descriptors (SCM_RIGHTS)")
		}
		sent = append(sent, a.Message)
	}
	return sent, nil
}

// SendAhead has clients whose connections wait to be accepted send what they had sent at the source.
// A connection of which that is not known ends: part of it would be missing. What is lost is returned.
func SendAhead(clients []AheadClient, all []image.SentAhead) (lost []error) {
	for _, c := range clients {
		own, err := c.Duplicate()
		if errors.Is(err, unix.ESRCH) {
			continue // the process was killed
		}
		if err == nil {
			err = errors.Join(sendAhead(own, &c, all), unix.Close(own))
		}
		if err != nil {
			lost = append(lost, fmt.Errorf("a queued connection within the process tree (%v): %w", c.Place, err))
		}
	}
	return lost
}

func sendAhead(fd int, c *AheadClient, all []image.SentAhead) error {
	if c.Closed > 0 {
		return requeueClosed(fd, c, all)
	}
	at := slices.IndexFunc(all, func(s image.SentAhead) bool { return s.Socket == c.Socket })
	if at < 0 {
		return errors.Join(errors.New("its data was not received from the source"), unix.Shutdown(fd, unix.SHUT_RDWR))
	}
	room, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF)
	if err != nil {
		return err
	}
	if err := makeRoom(fd); err != nil {
		return err
	}
	for i := range all[at].Queue {
		if err := sendAs(fd, nil, &all[at].Queue[i], nil); err != nil {
			return errors.Join(err, unix.Shutdown(fd, unix.SHUT_RDWR))
		}
	}
	// The kernel doubles what it is given (socket(7)).
	return errors.Join(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, room/2), shutDown(fd, c.Shutdown))
}
