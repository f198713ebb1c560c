package afunix

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/unixsock"
	"github.com/pagurus-project/pagurus/parasite"
)

// socketRestore holds unix sockets until the skeletons have them.
type socketRestore struct {
	sockets   map[image.Index]int
	lostPeers map[image.Index]int // other ends that the tree does not hold, of sockets whose queue is not filled yet
	receivers map[image.Index]int // the sockets of siblings that datagram sockets send to
	names     []Name
}

var restoredSockets = kind.PerRestore(func() *socketRestore {
	return &socketRestore{sockets: make(map[image.Index]int), lostPeers: make(map[image.Index]int), receivers: make(map[image.Index]int)}
})

// Release implements [kind.Releaser].
func (s *socketRestore) Release() (fds []int) {
	return slices.Concat(kind.Drain(s.sockets), kind.Drain(s.lostPeers), kind.Drain(s.receivers))
}

// UseNames gives a restore the staged names to bind. Binding updates them in place.
func UseNames(r *kind.TreeRestore, names []Name) { restoredSockets(r).names = names }

// MakeUnixSockets makes all unix sockets. Each end of a connection knows the process that has made the other one as its
// peer (SO_PEERCRED).
func MakeUnixSockets(r *kind.TreeRestore) error {
	if err := makeOrphans(r); err != nil {
		return err
	}
	if err := makeListeners(r); err != nil {
		return err
	}
	for i := range r.Image.Sockets {
		if _, ok := restoredSockets(r).sockets[i]; ok {
			continue
		}
		s := &r.Image.Sockets[i]
		make, what := makeSocket, string(s.Name)
		switch {
		case connectsSibling(s) && !s.Sibling.Creates:
			continue
		case connectsSibling(s) && len(s.Name) > 0, s.Peer != image.None && peerOf(s) != peerOf(&r.Image.Sockets[s.Peer]):
			make, what = makeConnection, "connection"
		case s.Peer != image.None || s.Ended || connectsSibling(s):
			make, what = makeSocketPair, "pair"
		}
		if err := make(r, i); err != nil {
			return fmt.Errorf("creating unix socket %q: %w", what, err)
		}
	}
	return shareSockets(r)
}

func peerOf(s *image.Socket) kind.Peer {
	return kind.Peer{PID: s.PeerPID, UID: s.PeerUID, GID: s.PeerGID}
}

// allowed is a peer, or the user of the limit in his place: one that has gone may have been anybody.
func allowed(r *kind.TreeRestore, p kind.Peer) kind.Peer {
	p.UID, p.GID = r.Rights.Owner(p.UID, p.GID)
	return p
}

// callAs has a peer make a call on files of ours, which its shell has as 1, 2 and so on: it has no others yet.
func callAs(r *kind.TreeRestore, p kind.Peer, files []int, call func(*parasite.Batch)) error {
	maker := r.MakerOf(p)
	if _, err := kind.Give(maker.Ctx, maker.Shell, files...); err != nil {
		return err
	}
	b := maker.Batch()
	allowed(r, p).As(b, func() { call(b) })
	b.Call(unix.SYS_CLOSE_RANGE, 0, uintptr(len(files)), 0)
	return b.RunAll(maker.Ctx)
}

func listen(r *kind.TreeRestore, p kind.Peer, listener, backlog int) error {
	return callAs(r, p, []int{listener}, func(b *parasite.Batch) { b.Call(unix.SYS_LISTEN, 1, uintptr(backlog)) })
}

// connect connects a client to a listener, which has that name.
func connect(r *kind.TreeRestore, p kind.Peer, client, listener int, name []byte) error {
	files := []int{client}
	if !isAbstract(name) {
		file, err := unix.IoctlRetInt(listener, unixsock.SIOCUNIXFILE)
		if err != nil {
			return fmt.Errorf("opening its socket file: %w", err)
		}
		defer unix.Close(file)
		files, name = append(files, file), []byte("/proc/self/fd/2")
	}
	return callAs(r, p, files, func(b *parasite.Batch) {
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

// FillUnixSockets fills their queues, and sets them up. What the process has open is there, as
// it may be on its way, too.
func FillUnixSockets(r *kind.TreeRestore) error {
	var tree []int
	for _, p := range slices.Concat(r.Processes, r.Zombies) {
		tree = append(tree, p.Process.PID)
	}
	for i := range r.Image.Sockets {
		r.Rights.Vouch(r.Image.Sockets[i].Queue, tree)
		if err := fillSocket(r, i); err != nil {
			return fmt.Errorf("restoring the queue of a unix socket: %w", err)
		}
	}
	if err := awaitFilled(r); err != nil {
		return err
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
		if err := finishSocket(r, i); err != nil {
			return fmt.Errorf("setting up a unix socket: %w", err)
		}
	}
	for i := range r.Image.Files {
		if f := &r.Image.Files[i]; f.Kind == image.FileSocket {
			if err := SetGenericOptions(restoredSockets(r).sockets[f.Socket], f.Generic); err != nil {
				return fmt.Errorf("setting up a unix socket: %w", err)
			}
		}
	}
	return nil
}

func NewSocket(typ int) (int, error) { return unix.Socket(unix.AF_UNIX, typ|unix.SOCK_CLOEXEC, 0) }

// makeSocket makes one without a connection. Who connects to it sees who has called
// listen(2).
func makeSocket(r *kind.TreeRestore, index image.Index) error {
	s := &r.Image.Sockets[index]
	fd, err := NewSocket(s.Type)
	if err != nil {
		return err
	}
	restoredSockets(r).sockets[index] = fd
	switch err := nameSocket(r, index, fd); {
	case err == nil && len(s.ToName) > 0 && s.Type != unix.SOCK_DGRAM:
		return reconnectStream(r, index)
	case err != nil || !s.Listens:
		return err
	}
	if err := makeAccepted(r, fd, acceptedFrom(r, s)); err != nil {
		return err
	}
	if err := makeClients(r, fd, s); err != nil {
		return err
	}
	return listen(r, peerOf(s), fd, s.Backlog)
}

// nameSocket gives fd the name of a socket, under which others find it later (Arrival).
func nameSocket(r *kind.TreeRestore, index image.Index, fd int) error {
	for i := range restoredSockets(r).names {
		n := &restoredSockets(r).names[i]
		if n.Socket != index {
			continue
		}
		var access unixsock.Access
		if f := r.Image.Sockets[index].File; f != nil {
			access = unixsock.Access{Mode: f.Mode, UID: f.UID, GID: f.GID, ACL: string(f.ACL)}
		}
		if r.Namespace.Managed() && (len(n.Path) > 0 || !r.Namespace.Several) { // the units may see different temporary directories
			n.Staged.Root = namespaceOf(r, index).Path("")
			defer func() { n.Staged.Root = "" }()
		}
		return n.Staged.Bind(fd, access)
	}
	return nil
}

// namespaceOf returns the namespaces of the process that holds a socket.
func namespaceOf(r *kind.TreeRestore, socket image.Index) kind.Namespace {
	for i := range r.Image.Files {
		if f := &r.Image.Files[i]; f.Kind == image.FileSocket && f.Socket == socket {
			return r.NamespaceOf(f)
		}
	}
	return r.Namespace
}

func makeSocketPair(r *kind.TreeRestore, index image.Index) error {
	s := &r.Image.Sockets[index]
	maker := r.MakerOf(peerOf(s))
	b := maker.Batch()
	out := b.Space(8)
	allowed(r, peerOf(s)).As(b, func() { b.Call(unix.SYS_SOCKETPAIR, unix.AF_UNIX, uintptr(s.Type), 0, out) })
	if err := b.RunAll(maker.Ctx); err != nil {
		return err
	}
	raw := b.Read(out, 8)
	for i, end := range []image.Index{index, s.Peer} {
		fd, err := kind.Duplicate(maker.Process.PID, int(binary.NativeEndian.Uint32(raw[4*i:])))
		if err != nil {
			return err
		}
		if end == image.None {
			restoredSockets(r).lostPeers[index] = fd
			continue
		}
		restoredSockets(r).sockets[end] = fd
		if err := nameSocket(r, end, fd); err != nil {
			return err
		}
	}
	drop := maker.Batch()
	drop.Call(unix.SYS_CLOSE_RANGE, uintptr(binary.NativeEndian.Uint32(raw)), uintptr(binary.NativeEndian.Uint32(raw[4:])), 0)
	return drop.RunAll(maker.Ctx)
}

// makeConnection makes one between two processes by a listener of that moment: who accepts has its name, a path. (Those
// with an abstract one have been made.)
func makeConnection(r *kind.TreeRestore, index image.Index) error {
	s := &r.Image.Sockets[index]
	if s.Sibling == nil && (len(s.Name) == 0 || isAbstract(s.Name)) {
		index = s.Peer
	}
	return makeAcceptedOnce(r, []image.Index{index}, func(listener int) error { return nameSocket(r, index, listener) })
}

// fillSocket gives a socket its queue, which its peer sends, or a sender that is made for
// each message.
func fillSocket(r *kind.TreeRestore, index image.Index) error {
	s := &r.Image.Sockets[index]
	fd := restoredSockets(r).sockets[index]
	peer, ok := restoredSockets(r).lostPeers[index]
	if ok && s.Reset { // which its peer does not read (unix_release_sock, net/unix/af_unix.c)
		if err := sendWith(fd, nil, &image.Message{Data: []byte{0}}, nil); err != nil {
			return err
		}
	}
	if !ok && s.Peer != image.None {
		peer, ok = restoredSockets(r).sockets[s.Peer], true
	}
	// Each type has its own abstract names, so a datagram for another type would reach an unrelated socket.
	if !ok && len(s.Queue) > 0 && s.Type != unix.SOCK_DGRAM {
		return fmt.Errorf("a datagram socket cannot send to one of type %d", s.Type)
	}
	for _, m := range s.Queue {
		if err := sendTo(r, fd, peer, ok, &m); err != nil {
			return err
		}
	}
	return nil
}

// sendTo puts a message into a socket's queue. No end has its options yet: with SO_PASSCRED at either, a message without
// credentials would get ours (maybe_add_creds, net/unix/af_unix.c).
func sendTo(r *kind.TreeRestore, fd, peer int, hasPeer bool, m *image.Message) (err error) {
	var to []byte // a sender does not connect: disconnecting would empty its own queue
	if !hasPeer {
		var done func() error
		if peer, done, err = senderOf(r, fd, m.From); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, done()) }()
		var release func()
		if to, release, err = unixsock.Address(fd); err != nil {
			return err
		}
		defer release()
	}
	if err := makeRoom(peer); err != nil { // the sender's own size is set at the end
		return err
	}
	rights, err := rightsOf(r, m)
	if err != nil {
		return err
	}
	return sendAs(peer, to, m, rights)
}

// makeRoom lets a socket send all that a queue may hold at once.
func makeRoom(fd int) error {
	return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, 1<<30)
}

// sendAs sends a message with the credentials that it had, to a name unless that is nil.
func sendAs(peer int, to []byte, m *image.Message, rights []byte) error {
	if !m.Known {
		return sendWith(peer, to, m, rights)
	}
	credentials := unix.Ucred{Pid: int32(m.PID), Uid: m.UID, Gid: m.GID}
	err := error(unix.ESRCH)
	if m.PID != 0 {
		err = sendWith(peer, to, m, append(unix.UnixCredentials(&credentials), rights...))
	}
	if errors.Is(err, unix.ESRCH) { // of a process that this host does not have
		credentials.Pid = int32(os.Getpid())
		err = sendWith(peer, to, m, append(unix.UnixCredentials(&credentials), rights...))
	}
	return err
}

// rightsOf is the control message of the descriptors that are on their way with a message.
func rightsOf(r *kind.TreeRestore, m *image.Message) ([]byte, error) {
	if len(m.Passed) == 0 {
		return nil, nil
	}
	var fds []int
	for _, index := range m.Passed {
		fd, err := r.Open(index)
		if err != nil {
			return nil, err
		}
		fds = append(fds, fd)
	}
	return unix.UnixRights(fds...), nil
}

func sendWith(peer int, to []byte, m *image.Message, control []byte) error {
	n, err := kind.TransmitTo(peer, to, m.Data, control, unix.MSG_DONTWAIT)
	if err != nil || n != len(m.Data) {
		return fmt.Errorf("sent %d of %d bytes: %w", n, len(m.Data), err)
	}
	return nil
}

// senderOf finds or creates a datagram socket with a name, which can send to fd until done is called.
func senderOf(r *kind.TreeRestore, fd int, name []byte) (sender int, done func() error, err error) {
	for i := range r.Image.Sockets {
		own, ok := restoredSockets(r).sockets[i]
		// A socket's messages to itself are exempt from the limit on the queue's length.
		if s := &r.Image.Sockets[i]; ok && s.Type == unix.SOCK_DGRAM && (isAbstract(name) || own == fd) && bytes.Equal(s.Name, name) {
			return own, func() error { return nil }, nil
		}
	}
	if sender, err = NewSocket(unix.SOCK_DGRAM); err != nil {
		return -1, nil, err
	}
	done = func() error { return unix.Close(sender) }
	if err := bindUnlinked(sender, name); err != nil {
		return -1, nil, errors.Join(err, done())
	}
	return sender, done, nil
}

// finishSocket gives a socket its options and shuts down what was shut down.
func finishSocket(r *kind.TreeRestore, index image.Index) error {
	s, fd := &r.Image.Sockets[index], restoredSockets(r).sockets[index]
	// A socket that wants credentials is given a name when it connects (unix_autobind).
	var err error
	switch {
	case s.To != image.None && s.Type != unix.SOCK_DGRAM: // which could wait for ever
		err = fmt.Errorf("a socket of type %d cannot have a datagram destination", s.Type)
	case s.ToSelf:
		err = unixsock.ConnectTo(fd, fd)
	case s.To != image.None:
		err = unixsock.ConnectTo(fd, restoredSockets(r).sockets[s.To])
	case s.Sibling != nil && s.Type == unix.SOCK_DGRAM:
		err = unixsock.ConnectTo(fd, restoredSockets(r).receivers[index])
	case len(s.ToName) > 0 && s.Type == unix.SOCK_DGRAM:
		err = unixsock.Connect(fd, s.ToName)
	}
	if err == nil {
		err = SetSocketOptions(fd, UnixOptions, s.Options)
	}
	if err != nil {
		return err
	}
	if peer, lost := restoredSockets(r).lostPeers[index]; lost && s.Sibling == nil {
		delete(restoredSockets(r).lostPeers, index)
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
