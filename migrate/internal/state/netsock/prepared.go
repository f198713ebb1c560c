package netsock

import (
	"context"
	"net/netip"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair"
)

// StagedConnections creates a socket for each connection of the inventory during pre-copy: bound, but not
// connected, and in its descriptor tables and epoll sets. The freeze connects it. That of an idle
// connection is connected before (early.go).
var StagedConnections = kind.Prestage{Prepare: prepareConnections, Reconcile: adoptConnections}

// IdleConnections connects the sockets of idle connections during pre-copy.
var IdleConnections = kind.Prestage{
	Source: &kind.PrestageSource{Wanted: MayHaveEarly, Dump: dumpIdle, Confirm: ConfirmEarly},
	Prepare: func(_ context.Context, r *kind.TreeRestore) error {
		return PrestagedConnections(r.Prestaged).makeFrom(kind.StagedFilesOf(r.Prestaged), r.Prestaged.Received, r.Image.Addresses)
	},
	Reconcile: func(r *kind.TreeRestore) error { return PrestagedConnections(r.Prestaged).Keep(r.Image) },
}

// PrestagedConnections returns the connections that IdleConnections has created.
var PrestagedConnections = kind.PerPrestage(kind.Zero[EarlyConnections])

func dumpIdle(d *kind.TreeDump, pids []int, into *image.Early) error {
	seen, err := LookEarly(d, pids)
	if err == nil {
		into.Connections = seen.Connections
	}
	return err
}

func prepareConnections(_ context.Context, r *kind.TreeRestore) error {
	s, m := kind.StagedFilesOf(r.Prestaged), r.Image
	restorer, err := tcprepair.NewRestorer()
	if err != nil {
		return nil //nolint:nilerr // a restore that needs it reports this
	}
	for i := range m.Files {
		f := &m.Files[i]
		if !canPrepare(m, f) || s.Full() {
			continue
		}
		fd, err := restorer.Prepare(f.TCP)
		if fd, err = kind.Flagged(f, fd, err); err == nil {
			s.Add(i, fd)
		}
	}
	return nil
}

// canPrepare selects the connections that a restore would bind to an address that this host does not have yet.
func canPrepare(m *image.Image, f *image.File) bool {
	return isConnection(f) && f.TCP.State.Connected() && !f.TCP.Local.Addr().Unmap().IsLoopback() && !f.PeerInGroup && kind.CanStage(f) &&
		(bindsFreely(m, f) || stays(m, f))
}

// A preparedConnection is a busy connection of the final image that has adopted a socket.
type preparedConnection struct {
	index image.Index
	from  *tcprepair.Socket // what the socket was prepared for
	again bool              // it was connected as an idle one, and has been disconnected
}

// adoptConnections keeps the sockets whose connections still have the same ends and settings.
func adoptConnections(r *kind.TreeRestore) error {
	s := kind.StagedFilesOf(r.Prestaged)
	early := PrestagedConnections(r.Prestaged)
	var late []preparedConnection
	for i := range r.Image.Files {
		f := &r.Image.Files[i]
		old := s.Previous(i)
		if old == image.None || !canPrepare(r.Image, f) {
			continue
		}
		if _, given := provided(r.Provided, f); given {
			continue
		}
		switch was, woken := &s.Inventory.Files[old], early.woken(old); {
		case was.TCP == nil:
		case isEarly(f):
			if early.staged[old] == f.Early {
				s.Adopt(r, i)
			}
		case was.Flags != f.Flags || f.TCP.Remote != was.TCP.Remote:
		case early.staged[old] == 0 && f.TCP.FitsPrepared(was.TCP):
			s.Adopt(r, i)
			late = append(late, preparedConnection{index: i, from: was.TCP})
		case woken != nil && f.TCP.FitsReprepared(woken):
			s.Adopt(r, i)
			late = append(late, preparedConnection{index: i, from: woken, again: true})
		}
	}
	restoredNetwork(r).prepared = late
	return nil
}

// connectPrepared connects the adopted sockets of busy connections.
func connectPrepared(r *kind.TreeRestore) error {
	late := restoredNetwork(r).prepared
	return kind.InParallel(len(late), func(i int) error {
		c, fd := &late[i], r.Files[late[i].index]
		if c.again {
			if err := tcprepair.Reprepare(fd, c.from); err != nil {
				return err
			}
		}
		return restoredNetwork(r).restorer.Connect(fd, r.Image.Files[c.index].TCP, c.from)
	})
}

// preparedByEnds indexes the prepared sockets.
func preparedByEnds(s *kind.StagedFiles) map[[2]netip.AddrPort]image.Index {
	all := make(map[[2]netip.AddrPort]image.Index)
	for i := 0; s.Inventory != nil && i < len(s.Inventory.Files); i++ {
		if _, ok := s.FD(i); ok && s.Inventory.Files[i].TCP != nil {
			c := s.Inventory.Files[i].TCP
			all[[2]netip.AddrPort{c.Local, c.Remote}] = i
		}
	}
	return all
}

// usePrepared has idle connections take over the sockets that were prepared for them.
func (e *EarlyConnections) usePrepared(s *kind.StagedFiles) {
	prepared := preparedByEnds(s)
	e.files, e.staged = s, make(map[image.Index]int)
	for i, c := range e.Seen.Connections {
		old, ok := prepared[[2]netip.AddrPort{c.TCP.Local, c.TCP.Remote}]
		if !ok || e.staged[old] != 0 || s.Inventory.Files[old].Flags != c.Flags || !c.TCP.FitsPrepared(s.Inventory.Files[old].TCP) {
			continue
		}
		s.Lend(old)
		e.made[i].fd, _ = s.FD(old)
		e.made[i].prepared, e.made[i].old, e.staged[old] = s.Inventory.Files[old].TCP, old, i+1
	}
}

// discard gives up a connection that has not stayed idle. A prepared socket goes back to the staged files, because
// a skeleton holds it and the connection may still use it.
func (e *EarlyConnections) discard(c *earlyConnection) error {
	if !c.there || c.prepared == nil {
		return c.close()
	}
	c.there, c.returned = false, true
	e.files.Return(c.old)
	return tcprepair.Disconnect(c.fd)
}

// woken returns the idle connection that had a prepared socket until discard, or nil.
func (e *EarlyConnections) woken(old image.Index) *tcprepair.Socket {
	if number := e.staged[old]; number != 0 && e.made[number-1].returned {
		return e.Seen.Connections[number-1].TCP
	}
	return nil
}
