package netsock

import (
	"errors"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// An idle connection is restored on the destination before the freeze, while the process still runs. If the
// freeze finds it unchanged, only that fact is transferred. It is not even put into repair mode on the source.

// manyConnections are so many that this is worth a message and a round more.
const manyConnections = 16

// sentEarly are the connections that crossed ahead of the freeze.
type sentEarly struct {
	clock uint32 // of their timestamps (tcprepair.Clock)
	all   map[kind.Place]sentConnection
}

type sentConnection struct {
	number  int // among them, from 1 on
	file    kstate.OpenFile
	imprint []byte
	is      *tcprepair.Socket
}

var sentOf = kind.PerMigration(kind.Zero[sentEarly])

// MayHaveEarly reports whether it is worth while to stop running processes for LookEarly: they have many sockets, and
// the kernel shows them at once.
func MayHaveEarly(d *kind.TreeDump, pids []int) bool {
	if d.Readers.Descriptors == nil || d.Readers.Sockets == nil || len(d.Addresses) == 0 {
		return false
	}
	sockets, _ := socketsOf(pids) // after an error all are made later
	return len(sockets) >= manyConnections && (d.IdleAfter == 0 || countIdle(sockets, d.IdleAfter) >= manyConnections)
}

// countIdle estimates how many of the sockets with these inodes are TCP connections that have been silent for some time.
// Unlike a BPF pass, sock_diag takes no reference to the files of a running process: see [procfs.Process.FDLinks].
func countIdle(inodes map[uint32]bool, after time.Duration) (idle int) {
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		all, _ := netlink.SocketDiagTCPInfo(family) // a connection that is not counted is connected in the freeze
		for _, s := range all {
			info := s.TCPInfo
			if info == nil || !inodes[s.InetDiagMsg.INode] || s.InetDiagMsg.State != netlink.TCP_ESTABLISHED {
				continue
			}
			if int64(min(info.Last_data_sent, info.Last_data_recv, info.Last_ack_recv)) >= after.Milliseconds() {
				idle++
			}
		}
	}
	return idle
}

// idleTest returns a function that reports whether a connection has been silent for [kind.TreeDump].IdleAfter.
func idleTest(d *kind.TreeDump) func(*kstate.Descriptor) bool {
	now, err := kind.KernelUptime()
	return func(x *kstate.Descriptor) bool {
		return d.IdleAfter == 0 || err == nil && now-d.Readers.Sockets.LastActive(x.TCP) >= d.IdleAfter
	}
}

// LookEarly returns the connections of processes, at addresses that go along, that owe their peers nothing: none, if there are
// few. The processes stand still, or they would hear of what they have closed (procfs.Process.FDLinks). Packets
// still come, and nothing but being the same at the freeze says that a connection was read well.
func LookEarly(d *kind.TreeDump, pids []int) (*image.Early, error) {
	*sentOf(d) = sentEarly{all: make(map[kind.Place]sentConnection)}
	var err error
	if sentOf(d).clock, err = tcprepair.Clock(); err != nil {
		return nil, err
	}
	seen := &image.Early{}
	settings, isIdle := make(tcprepair.Settings), idleTest(d)
	for _, pid := range pids {
		err := d.Readers.Descriptors.Each(procfs.Process{PID: pid}, func(x *kstate.Descriptor) error {
			if !isIdle(x) {
				return nil
			}
			if s := quietConnection(d, pid, x, settings); s != nil {
				seen.Connections = append(seen.Connections, image.EarlyConnection{Flags: x.Flags, TCP: s})
				c := sentConnection{number: len(seen.Connections), file: x.OpenFile, imprint: d.Readers.Sockets.Imprint(x.TCP), is: s}
				c.file.TCP = nil // is only good now
				sentOf(d).all[kind.Place{PID: pid, FD: x.FD}] = c
			}
			return nil
		})
		if err != nil { // all are made later
			seen.Connections = nil
			break
		}
	}
	if len(seen.Connections) < manyConnections {
		sentOf(d).all, seen.Connections = nil, nil
	}
	return seen, nil
}

// quietConnection is what a descriptor refers to, if that can be made ahead of the freeze; otherwise nil.
func quietConnection(d *kind.TreeDump, pid int, x *kstate.Descriptor, settings tcprepair.Settings) *tcprepair.Socket {
	if x.TCP == nil || x.Special {
		return nil
	}
	g := d.Readers.Sockets.Glance(x.TCP, x.UID, x.GID)
	if g == nil || !isAlong(d, g.Socket.Local.Addr()) {
		return nil
	}
	if ours, err := isOwnNetwork(d, x.Network); err != nil || !ours {
		return nil
	}
	if quiet, err := d.Readers.Sockets.DumpQuiet(g.Socket, x.TCP, sentOf(d).clock); err != nil || !quiet || g.Socket.Settled() == nil {
		return nil
	}
	if settings.Complete(g, func() (int, error) { return kind.Duplicate(pid, x.FD) }) != nil {
		return nil // it is left for the freeze
	}
	return g.Socket
}

// isAsSent finds a connection among those that crossed, if nothing has changed since.
func isAsSent(d *kind.TreeDump, pid int, x *kstate.Descriptor) (c sentConnection, ok bool) {
	c, ok = sentOf(d).all[kind.Place{PID: pid, FD: x.FD}]
	now, then := &x.OpenFile, &c.file
	return c, ok && now.Inode == then.Inode && now.UID == then.UID && now.GID == then.GID && now.Flags == then.Flags && !now.Special &&
		d.Readers.Sockets.HasImprint(now.TCP, c.imprint)
}

// glanceEarly is such a connection of a process that stands still, and its number; nil: it is none. Its options were asked
// for while packets could change it: so one of those that have the same ones is asked again.
func glanceEarly(d *kind.ProcessDump, x *kstate.Descriptor) (s *tcprepair.Socket, number int, err error) {
	c, ok := isAsSent(d.TreeDump, d.Proc.PID, x)
	if !ok || len(c.is.Options) == 0 {
		return nil, 0, nil
	}
	list := &c.is.Options[0]
	right, known := optionsOf(d).known[list]
	if !known {
		g := d.Readers.Sockets.Glance(x.TCP, x.UID, x.GID)
		if err := optionsOf(d).settings.Complete(g, func() (int, error) { return kind.Duplicate(d.Proc.PID, x.FD) }); err != nil {
			return nil, 0, err
		}
		right = inet.SameOptions(g.Socket.Options, c.is.Options)
		optionsOf(d).known[list] = right
	}
	if !right {
		return nil, 0, nil
	}
	return c.is, c.number, nil
}

func isEarly(f *image.File) bool { return f.Early != 0 }

// Silence keeps the connections of a process that never runs here again from telling their peers of their end. It
// may be repeated.
func Silence(pid int, pidfd *os.File) error {
	fds, err := procfs.Process{PID: pid}.FDs() // another one's, if it has ended: pidfd has none then
	if err != nil {
		return err
	}
	return kind.InParallel(len(fds), func(i int) error {
		own, err := unix.PidfdGetfd(int(pidfd.Fd()), fds[i], 0)
		if err != nil {
			return err
		}
		_ = tcprepair.Halt(own) // what is no connection refuses
		return unix.Close(own)
	})
}

// EarlyConnections are connections that were made ahead of the freeze, in repair mode: nobody hears of them. The
// zero value has none.
type EarlyConnections struct {
	Seen   *image.Early // nil: none came
	made   []earlyConnection
	staged map[image.Index]int // the number of the connection that has each prepared socket
	files  *kind.StagedFiles   // which has lent those
}

type earlyConnection struct {
	there    bool
	prepared *tcprepair.Socket // of the inventory, if its socket is one of StagedConnections
	old      image.Index       // that socket's
	returned bool              // see discard
	fd       int
	rest     *tcprepair.Socket // for Activate: many have the same
}

// Make makes those at addresses that go along. What cannot be made is left for later, when it is told.
func (e *EarlyConnections) Make(seen *image.Early, along []netip.Prefix) error {
	return e.makeFrom(&kind.StagedFiles{}, seen, along)
}

// makeFrom is Make with the sockets that were prepared.
func (e *EarlyConnections) makeFrom(staged *kind.StagedFiles, seen *image.Early, along []netip.Prefix) error {
	restorer, err := tcprepair.NewRestorer()
	if err != nil {
		return err
	}
	if len(e.staged) > 0 {
		return errors.New("connections were pre-staged twice")
	}
	if err := e.Close(); err != nil {
		return err
	}
	e.Seen, e.made = seen, make([]earlyConnection, len(seen.Connections))
	var rests []*tcprepair.Socket
	for i := range seen.Connections {
		rest := seen.Connections[i].TCP.Settled()
		same := slices.IndexFunc(rests, func(other *tcprepair.Socket) bool {
			return rest.IPv6 == other.IPv6 && inet.SameOptions(rest.Options, other.Options)
		})
		if same < 0 {
			const most = 64 // or each would be compared with all others
			rests = append(rests[:min(len(rests), most)], rest)
			same = len(rests) - 1
		}
		e.made[i].rest = rests[same]
	}
	e.usePrepared(staged)
	return kind.InParallel(len(e.made), func(i int) error {
		c, s := &e.made[i], seen.Connections[i].TCP
		if c.prepared != nil { // the skeleton has it, so there is no going back
			c.there = true
			return errors.Join(restorer.Connect(c.fd, s, c.prepared), restorer.Settle(c.fd, s))
		}
		if IsAmong(along, s.Local.Addr()) {
			_ = e.make(restorer, i) // see above
		}
		return nil
	})
}

func (e *EarlyConnections) make(restorer *tcprepair.Restorer, i int) error {
	seen := &e.Seen.Connections[i]
	fd, err := restorer.Restore(seen.TCP, true)
	if err != nil {
		return err
	}
	if err := errors.Join(restorer.Settle(fd, seen.TCP), kind.SetStatusFlags(fd, seen.Flags)); err != nil {
		return errors.Join(err, tcprepair.Discard(fd))
	}
	e.made[i].fd, e.made[i].there = fd, true
	return nil
}

// Keep makes room for those that are not among an image's any more.
func (e *EarlyConnections) Keep(m *image.Image) error {
	wanted := make([]bool, len(e.made)+1)
	for i := range m.Files {
		wanted[m.Files[i].Early] = true
	}
	return kind.InParallel(len(e.made), func(i int) error {
		if wanted[i+1] {
			return nil
		}
		return e.discard(&e.made[i])
	})
}

// take returns one that is wanted, whose timestamps have gone on since. It stays ours to close.
func (e *EarlyConnections) take(restorer *tcprepair.Restorer, f *image.File, since uint32) (fd int, err error) {
	c := &e.made[f.Early-1]
	if !c.there {
		if err := e.make(restorer, f.Early-1); err != nil {
			return 0, err
		}
	}
	return c.fd, tcprepair.SetClock(c.fd, f.TCP.Timestamp+since)
}

func (c *earlyConnection) close() error {
	if !c.there {
		return nil
	}
	c.there = false
	return tcprepair.Discard(c.fd)
}

// Close closes them, or what the shell has not got of them. It may be repeated.
func (e *EarlyConnections) Close() error {
	errs := make([]error, len(e.made))
	_ = kind.InParallel(len(e.made), func(i int) error { // has nothing to tell
		errs[i] = e.made[i].close()
		return nil
	})
	return errors.Join(errs...)
}
