package afunix

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/unixsock"
)

// An accepted socket has its listener's name (unix_stream_connect, net/unix/af_unix.c), and of
// an abstract one there can be no second: one that is accepted gets it in no other way. So its
// connection is made again by that name.

// unixSocketFound is a unix socket of the tree, and what it is in the image.
type unixSocketFound struct {
	file       *kind.OpenFile
	state      unixsock.State
	index      image.Index
	connection bool // of a stream or of packets, also one that has ended
}

// connectUnixSockets finds out how the unix sockets of the tree belong together.
func connectUnixSockets(d *kind.TreeDump) error {
	for i := range dumpedSockets(d).unixEnds {
		if err := noteClients(d, &dumpedSockets(d).unixEnds[i]); err != nil {
			return err
		}
	}
	for i := range dumpedSockets(d).unixEnds {
		if err := noteAccepted(d, &dumpedSockets(d).unixEnds[i]); err != nil {
			return err
		}
	}
	for _, e := range dumpedSockets(d).unixEnds {
		if e.state.Peer == 0 {
			continue
		}
		if err := connectUnix(d, e.file, e.state, e.index); err != nil {
			return err
		}
	}
	return nil
}

// noteAccepted finds out whether an end of a connection has its abstract name from a listener,
// or because it was bound to it. The kernel does not tell, but nobody else can have the name of
// one that was bound.
func noteAccepted(d *kind.TreeDump, e *unixSocketFound) error {
	s := &d.Image.Sockets[e.index]
	if !e.connection || !isAbstract(s.Name) {
		return nil
	}
	for i := range dumpedSockets(d).unixEnds {
		if holds := &dumpedSockets(d).unixEnds[i]; !holds.connection && sameName(&holds.state, s) {
			s.Accepted = true
			return nil
		}
	}
	if d.Inspect {
		return nil // to try it could be in the program's way
	}
	if _, err := unixsock.Look(e.state.Inode); errors.Is(err, fs.ErrNotExist) {
		return nil // a sibling has created it in another network namespace, where the tree cannot listen
	}
	// The program does not run: whether somebody has the name is tried.
	err := tryUnix(s.Type, func(fd int) error {
		name := unixsock.Staged{Name: s.Name}
		return name.Bind(fd, unixsock.Access{})
	})
	if err == nil || !errors.Is(err, unix.EADDRINUSE) {
		s.Accepted = err == nil
		return err
	}
	all, err := unixsock.List()
	if err != nil {
		return err
	}
	others := 0
	for i := range all {
		switch other := &all[i]; {
		case other.Inode == e.state.Inode || !sameName(other, s):
		case other.Status == unixsock.Connected:
			others++
		default:
			s.Accepted = true // the other one was bound to it
			return nil
		}
	}
	if others > 0 {
		d.Block(migrate.CodeDescriptor, "make the program close it before the migration", "%v (%s) is one of several connections with the abstract name %s, one of which was explicitly bound to it", e.file, e.file.Link, printable(s.Name))
	}
	return nil
}

// sameName reports whether a socket has the name of another one. Each type has names of its
// own (unix_abstract_hash).
func sameName(state *unixsock.State, s *image.Socket) bool {
	return state.Type == s.Type && bytes.Equal(state.Name, s.Name)
}

// acceptedFrom lists those that have their name from this socket.
func acceptedFrom(r *kind.TreeRestore, listener *image.Socket) (all []image.Index) {
	for i := range r.Image.Sockets {
		if s := &r.Image.Sockets[i]; s.Accepted && s.Type == listener.Type && bytes.Equal(s.Name, listener.Name) {
			all = append(all, i)
		}
	}
	return all
}

// makeOrphans makes the connections whose listener the tree does not have any more, each name's
// by a listener that is there for that moment alone. That has to be before the name is given
// to a socket that has it now.
func makeOrphans(r *kind.TreeRestore) error {
	for i := range r.Image.Sockets {
		s := &r.Image.Sockets[i]
		if _, made := restoredSockets(r).sockets[i]; made || !s.Accepted || hasListener(r, s) {
			continue
		}
		if err := makeOrphansOf(r, s); err != nil {
			return fmt.Errorf("recreating the connections of unix socket %q: %w", s.Name, err)
		}
	}
	return nil
}

func hasListener(r *kind.TreeRestore, accepted *image.Socket) bool {
	for i := range r.Image.Sockets {
		if s := &r.Image.Sockets[i]; s.Listens && s.Type == accepted.Type && bytes.Equal(s.Name, accepted.Name) {
			return true
		}
	}
	return false
}

func makeOrphansOf(r *kind.TreeRestore, s *image.Socket) error {
	return makeAcceptedOnce(r, acceptedFrom(r, s), func(listener int) error {
		name := unixsock.Staged{Name: s.Name}
		return name.Bind(listener, unixsock.Access{})
	})
}

// makeAcceptedOnce makes connections by a listener that is there for that moment alone, and is given its name by bind.
func makeAcceptedOnce(r *kind.TreeRestore, all []image.Index, bind func(listener int) error) (err error) {
	listener, err := NewSocket(r.Image.Sockets[all[0]].Type)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unix.Close(listener)) }()
	if err := bind(listener); err != nil {
		return err
	}
	return makeAccepted(r, listener, all)
}

// makeListeners makes those whose name connections have, and those in which some wait: these are
// made with them.
func makeListeners(r *kind.TreeRestore) error {
	for i := range r.Image.Sockets {
		s := &r.Image.Sockets[i]
		if _, made := restoredSockets(r).sockets[i]; made || !s.Listens || len(s.Clients) == 0 && len(acceptedFrom(r, s)) == 0 {
			continue
		}
		if err := makeSocket(r, i); err != nil {
			return fmt.Errorf("creating unix socket %q: %w", s.Name, err)
		}
	}
	return nil
}

// makeAccepted makes connections by a listener that has their name. Each end sees the other as who has called listen(2) or
// connect(2). Who else connects meanwhile is turned away.
func makeAccepted(r *kind.TreeRestore, listener int, all []image.Index) error {
	for _, index := range all {
		s := &r.Image.Sockets[index]
		client, err := NewSocket(s.Type | unix.SOCK_NONBLOCK)
		if err != nil {
			return err
		}
		seen := s // of a client that has gone nobody asks
		if s.Peer == image.None {
			restoredSockets(r).lostPeers[index] = client
		} else {
			restoredSockets(r).sockets[s.Peer], seen = client, &r.Image.Sockets[s.Peer]
			if err := nameSocket(r, s.Peer, client); err != nil {
				return err
			}
		}
		server := peerOf(seen)
		if s.Sibling != nil {
			server = kind.Peer{UID: s.Sibling.UID, GID: s.Sibling.GID}
		}
		if err := listen(r, server, listener, unix.SOMAXCONN); err != nil {
			return err
		}
		if s.Sibling != nil {
			err = connectAsSibling(allowed(r, peerOf(s)), client, listener)
		} else {
			err = connect(r, peerOf(s), client, listener, s.Name)
		}
		if err != nil {
			return err
		}
		if restoredSockets(r).sockets[index], err = unixsock.Accept(listener, client); err != nil {
			delete(restoredSockets(r).sockets, index)
			return err
		}
	}
	return nil
}

// PairSockets matches the sockets found since the last call with their peers.
func PairSockets(d *kind.TreeDump) error {
	err := connectUnixSockets(d)
	dumpedSockets(d).unixEnds = nil
	return err
}

// ConnectPassedSockets connects unix sockets that were found on their way with their other ends.
func ConnectPassedSockets(d *kind.TreeDump) error {
	dumpedSockets(d).unixEnds, dumpedSockets(d).loose = append(dumpedSockets(d).unixEnds, dumpedSockets(d).loose...), nil
	if err := d.RunLast(); err != nil {
		return err
	}
	return PairSockets(d)
}

// BlockLoose reports connections whose other ends were not found.
func BlockLoose(d *kind.TreeDump) {
	for _, e := range dumpedSockets(d).loose {
		d.Block(migrate.CodeOutsideEnd, "close the connection before the migration", "%v (%s) is connected to a socket of another process", e.file, e.file.Link)
	}
}
