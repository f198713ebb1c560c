package resource

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/unixsock"
	"github.com/pagurus-project/pagurus/parasite"
)

// makeUnixSockets makes all unix sockets. Each end of a connection knows the process that has made the other one as its
// peer (SO_PEERCRED).
func (r *TreeRestore) makeUnixSockets() error {
	if err := r.makeOrphans(); err != nil {
		return err
	}
	if err := r.makeListeners(); err != nil {
		return err
	}
	for i := range r.Image.Sockets {
		if _, ok := r.sockets[i]; ok {
			continue
		}
		s := &r.Image.Sockets[i]
		make, what := r.makeSocket, string(s.Name)
		switch {
		case s.Peer != image.None && peerOf(s) != peerOf(&r.Image.Sockets[s.Peer]):
			make, what = r.makeConnection, "connection"
		case s.Peer != image.None || s.Ended:
			make, what = r.makeSocketPair, "pair"
		}
		if err := make(i); err != nil {
			return fmt.Errorf("creating unix socket %q: %w", what, err)
		}
	}
	return nil
}

// A peer is who has called socketpair(2), connect(2) or listen(2), as the other end sees it.
type peer struct {
	pid      int
	uid, gid uint32
}

func peerOf(s *image.Socket) peer { return peer{s.PeerPID, s.PeerUID, s.PeerGID} }

// makerOf is the process of the tree that a peer is, or the first one.
func (r *TreeRestore) makerOf(p peer) *ProcessRestore {
	for _, all := range [][]*ProcessRestore{r.all, r.ended} {
		if i := slices.IndexFunc(all, func(maker *ProcessRestore) bool { return maker.Process.PID == p.pid }); i >= 0 {
			return all[i]
		}
	}
	return r.all[0]
}

// as adds a call that is made as the user whom the other end is to see.
func (p peer) as(b *parasite.Batch, call func()) {
	none := ^uintptr(0)
	b.Call(unix.SYS_SETRESGID, none, uintptr(p.gid), none)
	b.Call(unix.SYS_SETRESUID, none, uintptr(p.uid), none)
	call()
	b.Call(unix.SYS_SETRESUID, none, 0, none)
	b.Call(unix.SYS_SETRESGID, none, 0, none)
}

// allowed is a peer, or the user of the limit in his place: one that has gone may have been anybody.
func (r *TreeRestore) allowed(p peer) peer {
	p.uid, p.gid = r.Rights.Owner(p.uid, p.gid)
	return p
}

// callAs has a peer make a call on files of ours, which its shell has as 1, 2 and so on: it has no others yet.
func (r *TreeRestore) callAs(p peer, files []int, call func(*parasite.Batch)) error {
	maker := r.makerOf(p)
	if _, err := give(maker.Ctx, maker.Shell, files...); err != nil {
		return err
	}
	b := maker.batch()
	r.allowed(p).as(b, func() { call(b) })
	b.Call(unix.SYS_CLOSE_RANGE, 0, uintptr(len(files)), 0)
	return b.RunAll(maker.Ctx)
}

func (r *TreeRestore) listen(p peer, listener, backlog int) error {
	return r.callAs(p, []int{listener}, func(b *parasite.Batch) { b.Call(unix.SYS_LISTEN, 1, uintptr(backlog)) })
}

// connect connects a client to a listener, which has that name.
func (r *TreeRestore) connect(p peer, client, listener int, name []byte) error {
	files := []int{client}
	if !isAbstract(name) {
		file, err := unix.IoctlRetInt(listener, unixsock.SIOCUNIXFILE)
		if err != nil {
			return fmt.Errorf("opening its socket file: %w", err)
		}
		defer unix.Close(file)
		files, name = append(files, file), []byte("/proc/self/fd/2")
	}
	return r.callAs(p, files, func(b *parasite.Batch) {
		b.Call(unix.SYS_SETFSUID, 0) // the file may not be open to that user any more
		addConnect(b, name)
	})
}

// addConnect adds the call that connects the first file of callAs to a name.
func addConnect(b *parasite.Batch, name []byte) {
	address := append(binary.NativeEndian.AppendUint16(nil, unix.AF_UNIX), name...)
	b.Call(unix.SYS_CONNECT, 1, b.Bytes(address), uintptr(len(address)))
}

// longestChain is how many sockets, of which each sends to the next, are put in order. They can be a ring.
const longestChain = 1024

// fillUnixSockets fills their queues, and sets them up. What the process has open is there, as
// it may be on its way, too.
func (r *TreeRestore) fillUnixSockets() error {
	var tree []int
	for _, p := range slices.Concat(r.all, r.ended) {
		tree = append(tree, p.Process.PID)
	}
	for i := range r.Image.Sockets {
		r.Rights.Vouch(r.Image.Sockets[i].Queue, tree)
		if err := r.fillSocket(i); err != nil {
			return fmt.Errorf("restoring the queue of a unix socket: %w", err)
		}
	}
	// All queues are filled before any end is shut down or connected: others can send
	// nothing then, nor connect to it.
	order, ahead := make([]int, len(r.Image.Sockets)), make([]int, len(r.Image.Sockets))
	for i := range order {
		order[i] = i
		for to := r.Image.Sockets[i].To; to != image.None && ahead[i] < longestChain; to = r.Image.Sockets[to].To {
			ahead[i]++
		}
	}
	slices.SortStableFunc(order, func(a, b int) int { return ahead[b] - ahead[a] })
	for _, i := range order {
		if err := r.finishSocket(i); err != nil {
			return fmt.Errorf("setting up a unix socket: %w", err)
		}
	}
	return nil
}

func newSocket(typ int) (int, error) { return unix.Socket(unix.AF_UNIX, typ|unix.SOCK_CLOEXEC, 0) }

// makeSocket makes one without a connection. Who connects to it sees who has called
// listen(2).
func (r *TreeRestore) makeSocket(index image.Index) error {
	s := &r.Image.Sockets[index]
	fd, err := newSocket(s.Type)
	if err != nil {
		return err
	}
	r.sockets[index] = fd
	switch err := r.nameSocket(index, fd); {
	case err == nil && len(s.ToName) > 0 && s.Type != unix.SOCK_DGRAM:
		return r.reconnectStream(index)
	case err != nil || !s.Listens:
		return err
	}
	if err := r.makeAccepted(fd, r.acceptedFrom(s)); err != nil {
		return err
	}
	if err := r.makeClients(fd, s); err != nil {
		return err
	}
	return r.listen(peerOf(s), fd, s.Backlog)
}

// nameSocket gives fd the name of a socket, under which others find it later (Arrival).
func (r *TreeRestore) nameSocket(index image.Index, fd int) error {
	for i := range r.arrival.Names {
		n := &r.arrival.Names[i]
		if n.Socket != index {
			continue
		}
		var access unixsock.Access
		if f := r.Image.Sockets[index].File; f != nil {
			access = unixsock.Access{Mode: f.Mode, UID: f.UID, GID: f.GID, ACL: string(f.ACL)}
		}
		return n.Staged.Bind(fd, access)
	}
	return nil
}

func (r *TreeRestore) makeSocketPair(index image.Index) error {
	s := &r.Image.Sockets[index]
	maker := r.makerOf(peerOf(s))
	b := maker.batch()
	out := b.Space(8)
	r.allowed(peerOf(s)).as(b, func() { b.Call(unix.SYS_SOCKETPAIR, unix.AF_UNIX, uintptr(s.Type), 0, out) })
	if err := b.RunAll(maker.Ctx); err != nil {
		return err
	}
	raw := b.Read(out, 8)
	for i, end := range []image.Index{index, s.Peer} {
		fd, err := borrow(maker.Process.PID, int(binary.NativeEndian.Uint32(raw[4*i:])))
		if err != nil {
			return err
		}
		if end == image.None {
			r.lostPeers[index] = fd
			continue
		}
		r.sockets[end] = fd
		if err := r.nameSocket(end, fd); err != nil {
			return err
		}
	}
	drop := maker.batch()
	drop.Call(unix.SYS_CLOSE_RANGE, uintptr(binary.NativeEndian.Uint32(raw)), uintptr(binary.NativeEndian.Uint32(raw[4:])), 0)
	return drop.RunAll(maker.Ctx)
}

// makeConnection makes one between two processes by a listener of that moment: who accepts has its name, a path. (Those
// with an abstract one have been made.)
func (r *TreeRestore) makeConnection(index image.Index) error {
	s := &r.Image.Sockets[index]
	if len(s.Name) == 0 || isAbstract(s.Name) {
		index = s.Peer
	}
	return r.makeAcceptedOnce([]image.Index{index}, func(listener int) error { return r.nameSocket(index, listener) })
}

// fillSocket gives a socket its queue, which its peer sends, or a sender that is made for
// each message.
func (r *TreeRestore) fillSocket(index image.Index) error {
	s := &r.Image.Sockets[index]
	fd := r.sockets[index]
	peer, ok := r.lostPeers[index]
	if ok && s.Reset { // which its peer does not read (unix_release_sock, net/unix/af_unix.c)
		if err := sendWith(fd, &image.Message{Data: []byte{0}}, nil); err != nil {
			return err
		}
	}
	if !ok && s.Peer != image.None {
		peer, ok = r.sockets[s.Peer], true
	}
	for _, m := range s.Queue {
		if err := r.sendTo(fd, peer, ok, &m); err != nil {
			return err
		}
	}
	return nil
}

// sendTo puts a message into a socket's queue. No end has its options yet: with SO_PASSCRED at either, a message without
// credentials would get ours (maybe_add_creds, net/unix/af_unix.c).
func (r *TreeRestore) sendTo(fd, peer int, hasPeer bool, m *image.Message) (err error) {
	if !hasPeer {
		var done func() error
		if peer, done, err = r.senderTo(fd, m.From); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, done()) }()
	}
	if err := makeRoom(peer); err != nil { // the sender's own size is set at the end
		return err
	}
	rights, err := r.rightsOf(m)
	if err != nil {
		return err
	}
	return sendAs(peer, m, rights)
}

// makeRoom lets a socket send all that a queue may hold at once.
func makeRoom(fd int) error {
	return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, 1<<30)
}

// sendAs sends a message with the credentials that it had.
func sendAs(peer int, m *image.Message, rights []byte) error {
	if !m.Known {
		return sendWith(peer, m, rights)
	}
	credentials := unix.Ucred{Pid: int32(m.PID), Uid: m.UID, Gid: m.GID}
	err := error(unix.ESRCH)
	if m.PID != 0 {
		err = sendWith(peer, m, append(unix.UnixCredentials(&credentials), rights...))
	}
	if errors.Is(err, unix.ESRCH) { // of a process that this host does not have
		credentials.Pid = int32(os.Getpid())
		err = sendWith(peer, m, append(unix.UnixCredentials(&credentials), rights...))
	}
	return err
}

// rightsOf is the control message of the descriptors that are on their way with a message.
func (r *TreeRestore) rightsOf(m *image.Message) ([]byte, error) {
	if len(m.Passed) == 0 {
		return nil, nil
	}
	var fds []int
	for _, index := range m.Passed {
		if err := r.openFile(index); err != nil {
			return nil, err
		}
		fds = append(fds, r.files[index])
	}
	return unix.UnixRights(fds...), nil
}

func sendWith(peer int, m *image.Message, control []byte) error {
	n, err := transmit(peer, m.Data, control, unix.MSG_DONTWAIT)
	if err != nil || n != len(m.Data) {
		return fmt.Errorf("sent %d of %d bytes: %w", n, len(m.Data), err)
	}
	return nil
}

// senderTo finds or makes a datagram socket of that name, and connects it to another one until
// done is called. A name that somebody else has here is left out.
func (r *TreeRestore) senderTo(fd int, name []byte) (sender int, done func() error, err error) {
	for i := range r.Image.Sockets {
		own, ok := r.sockets[i]
		if s := &r.Image.Sockets[i]; ok && s.Type == unix.SOCK_DGRAM && isAbstract(name) && bytes.Equal(s.Name, name) { // a stream could wait for ever
			return own, func() error { return unixsock.Disconnect(own) }, unixsock.ConnectTo(own, fd)
		}
	}
	staged, err := unixsock.PlanUnlinked(name, os.TempDir())
	if err != nil {
		return -1, nil, err
	}
	if sender, err = unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0); err != nil {
		return -1, nil, err
	}
	done = func() error { return unix.Close(sender) }
	err = staged.Bind(sender, unixsock.Access{})
	if err == nil || errors.Is(err, unix.EADDRINUSE) {
		err = unixsock.ConnectTo(sender, fd)
	}
	if err != nil {
		return -1, nil, errors.Join(err, done())
	}
	return sender, done, nil
}

// finishSocket gives a socket its options and shuts down what was shut down.
func (r *TreeRestore) finishSocket(index image.Index) error {
	s, fd := &r.Image.Sockets[index], r.sockets[index]
	// A socket that wants credentials is given a name when it connects (unix_autobind).
	var err error
	switch {
	case s.To != image.None && s.Type != unix.SOCK_DGRAM: // which could wait for ever
		err = fmt.Errorf("a socket of type %d cannot have a datagram destination", s.Type)
	case s.To != image.None:
		err = unixsock.ConnectTo(fd, r.sockets[s.To])
	case len(s.ToName) > 0 && s.Type == unix.SOCK_DGRAM:
		err = unixsock.Connect(fd, s.ToName)
	}
	if err == nil {
		err = setSocketOptions(fd, unixOptions, s.Options)
	}
	if err != nil {
		return err
	}
	if peer, lost := r.lostPeers[index]; lost {
		delete(r.lostPeers, index)
		return unix.Close(peer)
	}
	if isAhead(s) {
		return nil // it has to send something yet
	}
	return shutDown(fd, s.Shutdown)
}

// shutDown shuts down what was (shutReceive, shutSend).
func shutDown(fd, what int) error {
	if how, ok := map[int]int{1: unix.SHUT_RD, 2: unix.SHUT_WR, 3: unix.SHUT_RDWR}[what]; ok {
		return unix.Shutdown(fd, how)
	}
	return nil
}
