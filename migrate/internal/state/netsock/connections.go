package netsock

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/acceptqueue"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// IsLate reports a connection of which nothing has crossed ahead of the freeze.
func IsLate(f *image.File) bool { return isConnection(f) && !isEarly(f) }

// eachConnection calls f for each.
func eachConnection(m *image.Image, f func(kind.HeldFile)) {
	kind.EachFile(m, func(h kind.HeldFile) {
		if isConnection(h.File) {
			f(h)
		}
	})
}

func isConnection(f *image.File) bool { return f.TCP != nil && f.Cut == nil && hasConnection(f.TCP) }

// hasConnection reports a socket that cannot be read as it is: it takes repair mode.
func hasConnection(s *tcprepair.Socket) bool { return s.State.Connected() || s.Ended }

// WarnConnections tells what of those of an image begins anew.
func WarnConnections(d *kind.TreeDump, m *image.Image) {
	warnSteered(d, m)
	warnSharedPorts(d, m)
	if d.Checkpoint { // nobody but the process notices anything
		warnCut(d, m)
		warnUnread(d, m)
		return
	}
	if n := len(kind.HeldFiles(m, isConnection)); n > 0 {
		d.Warn(migrate.CodeRecreated, "no action needed", "%d TCP connections restart their congestion window and round-trip estimate, and lose ECN state, the error queue (MSG_ERRQUEUE) and the saved SYN (TCP_SAVED_SYN); peers retransmit out-of-order segments", n)
	}
	if n := len(Listeners(m)); n > 0 {
		d.Warn(migrate.CodeRecreated, "no action needed", "half-open connections (SYN-RECEIVED) to %d TCP listeners are not migrated without a service address or to Linux before 6.10; those clients must retry", n)
	}
	warnStaying(d, m)
	if n := len(m.Cuts()); n > 0 && d.DropConnections {
		d.Warn(migrate.CodeConnections, "their peers must reconnect", "%d TCP connections are reset because of --drop-connections", n)
	}
	warnUnread(d, m)
	if n := len(slices.DeleteFunc(slices.Clone(m.Files), func(f image.File) bool { return f.UDP == nil })); n > 0 {
		d.Warn(migrate.CodeRecreated, "no action needed", "%d UDP sockets lose pending ICMP errors, and the timestamps and incoming interface of unread datagrams", n)
		if d.Readers.Hidden == nil {
			d.Warn(migrate.CodeRecreated, "use a kernel with BTF", "%d UDP sockets lose a send-only shutdown and write-only options, which this kernel does not reveal", n)
		}
	}
}

// DumpConnections reads what is left of those of the image that are halted for it. Their packets are held, and their
// processes do not run any more: they stay in repair mode, until ResumeConnections.
func DumpConnections(d *kind.TreeDump) error {
	m := d.Image
	var here hostnet.Addresses
	if len(StayingFlows(m)) > 0 { // else it is not to cost anything
		var err error
		if here, err = hostnet.LocalAddresses(); err != nil {
			return err
		}
	}
	all := kind.HeldFiles(m, needsHalt(d))
	processes := kind.NewDuplicator()
	defer processes.Close()
	for _, c := range all {
		if err := processes.Add(c.PID); err != nil {
			return err
		}
	}
	quiet, err := dumpQuiet(d, all, processes)
	if err != nil {
		return err
	}
	var hidden sync.Map
	err = kind.InParallel(len(all), func(i int) error {
		c := all[i]
		if !quiet[c.File] {
			own, err := processes.Duplicate(c.Place)
			if err != nil {
				return err
			}
			defer unix.Close(own)
			if err := tcprepair.DumpRest(own, c.TCP); err != nil {
				return fmt.Errorf("reading the TCP connection between %v and %v: %w", c.TCP.Local, c.TCP.Remote, err)
			}
		}
		if stays(m, c.File) && !here.Has(c.TCP.Local.Addr()) {
			hideTransparency(c.TCP, &hidden)
		}
		if c.TCP.Ended && !comesAlong(m, c.File) {
			c.TCP = atLoopback(*c.TCP)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return settleUnpaired(m)
}

// atLoopback gives a socket whose connection has ended an address that every host has: nothing comes for it any more.
func atLoopback(s tcprepair.Socket) *tcprepair.Socket {
	local := netip.AddrFrom4([4]byte{127, 0, 0, 1})
	switch a := s.Local.Addr(); {
	case a.Unmap().IsLoopback():
		local = a
	case a.Is4In6():
		local = netip.AddrFrom16(local.As16())
	case a.Is6():
		local = netip.IPv6Loopback()
	}
	s.Local = netip.AddrPortFrom(local, s.Local.Port())
	s.Options = slices.DeleteFunc(slices.Clone(s.Options), func(o inet.Option) bool {
		return o.Level == unix.SOL_SOCKET && o.Name == unix.SO_BINDTODEVICE
	})
	return &s
}

// dumpQuiet reads those that have nothing in their queues at once, if they are many, and
// returns which.
func dumpQuiet(d *kind.TreeDump, all []kind.HeldFile, processes *kind.Duplicator) (quiet map[*image.File]bool, err error) {
	unread := 0
	for _, c := range all {
		if _, tried := (*readUnhalted(d))[c.TCP]; !tried { // the others have data in their queues
			unread++
		}
	}
	if unread < manyConnections || d.Readers.Descriptors == nil || d.Readers.Sockets == nil {
		return nil, nil
	}
	err = kind.InParallel(len(all), func(i int) error {
		own, err := processes.Duplicate(all[i].Place)
		if err != nil {
			return err
		}
		return errors.Join(tcprepair.Halt(own), unix.Close(own))
	})
	if err != nil {
		return nil, err
	}
	clock, err := tcprepair.Clock()
	if err != nil {
		return nil, err
	}
	places := make(map[kind.Place]*image.File, len(all))
	for _, c := range all {
		places[c.Place] = c.File
	}
	quiet = make(map[*image.File]bool, len(all))
	for pid := range processes.Open {
		var failed error
		err := d.Readers.Descriptors.Each(procfs.Process{PID: pid}, func(x *kstate.Descriptor) error {
			f := places[kind.Place{PID: pid, FD: x.FD}]
			if f == nil {
				return nil
			}
			quiet[f], failed = d.Readers.Sockets.DumpQuiet(f.TCP, x.TCP, clock)
			return failed
		})
		if failed != nil {
			return nil, failed
		}
		if err != nil {
			return nil, nil // each is asked, then
		}
	}
	return quiet, nil
}

// restoreConnections makes those of the image in this process, before they are asked for
// one by one.
func restoreConnections(r *kind.TreeRestore) error {
	if err := connectPrepared(r); err != nil {
		return err
	}
	adopted := make(map[*image.File]bool, len(restoredNetwork(r).prepared))
	for _, c := range restoredNetwork(r).prepared {
		adopted[&r.Image.Files[c.index]] = true
	}
	all := kind.HeldFiles(r.Image, func(f *image.File) bool { return isConnection(f) && !adopted[f] })
	var mu sync.Mutex
	err := kind.InParallel(len(all), func(i int) error {
		f := all[i].File
		if isEarly(f) {
			_, err := PrestagedConnections(r.Prestaged).take(restoredNetwork(r).restorer, f, r.Image.EarlySince)
			return err
		}
		fd, err := restoreSocket(r, f)
		if err == nil {
			mu.Lock()
			restoredNetwork(r).premade[f] = fd
			mu.Unlock()
		}
		return err
	})
	if err != nil {
		return err
	}
	return arriveAtLoopback(r, all)
}

// FindPassedConnections makes sure that those that are on their way alone are where they will be looked for, when the shells have
// their descriptors: one that is not would stay in repair mode. The kernel's queues need not be as an image says, if that lies.
func FindPassedConnections(r *kind.TreeRestore) error {
	if !kind.HasPassed(r.Image) {
		return nil
	}
	places := make(map[*image.File]kind.Place)
	eachConnection(r.Image, func(h kind.HeldFile) { places[h.File] = h.Place })
	processes := kind.NewDuplicator()
	defer processes.Close()
	for index, made := range r.Files {
		f := &r.Image.Files[index]
		at, ok := places[f]
		if !isConnection(f) || ok && at.Passed == 0 {
			continue
		}
		err := errors.New("no descriptor in the image leads to it")
		if ok && !isEarly(f) {
			err = processes.MustFind(at, made)
		}
		if err != nil {
			return fmt.Errorf("the TCP connection between %v and %v, in flight (SCM_RIGHTS) on a unix socket: %w", f.TCP.Local, f.TCP.Remote, err)
		}
	}
	return nil
}

// ResumeConnections makes connections go on where DumpConnections may have read them,
// before their processes do. It may be repeated. What is lost is returned.
func ResumeConnections(all []Connection) (lost []error) { return ForEach(all, tcprepair.Resume) }

// ForEach calls f for each, several at a time, with a descriptor of ours.
func ForEach(all []Connection, f func(fd int, s *tcprepair.Socket) error) (failed []error) {
	processes := kind.NewDuplicator()
	defer processes.Close()
	for _, c := range all {
		if err := processes.Add(c.PID); err != nil && !errors.Is(err, unix.ESRCH) {
			failed = append(failed, fmt.Errorf("%v: %w", c, err))
		}
	}
	var mu sync.Mutex
	_ = kind.InParallel(len(all), func(i int) error { // has nothing to tell
		c := all[i]
		own, err := processes.Duplicate(c.Place)
		if errors.Is(err, unix.ESRCH) {
			return nil // the process was killed, and has no connections any more
		}
		if err == nil {
			err = errors.Join(f(own, c.Rest), unix.Close(own))
		}
		if err != nil {
			mu.Lock()
			failed = append(failed, fmt.Errorf("%v: %w", c, err))
			mu.Unlock()
		}
		return nil
	})
	return failed
}

// Unsettled is what the kernel still does by itself for connections that no process can
// help it with. All of it passes.
type Unsettled struct {
	Handshakes []string // connections that have begun, at addresses that go along and at doors
	Closed     []string // those at addresses that go along which the program has closed, and that have not come to an end
	// Connections that nobody has accepted yet: to these listeners, and others, which cannot be
	// handed over.
	Waiting, Stuck []string
	Guests         []forward.Flow // those that wait at doors

	begun, waiting []forward.Flow // the handshakes, and those of Waiting
	deferred       []forward.Flow // handshakes that count as waiting
}

// Unowned are the TCP sockets of this host that no process has.
type Unowned []*netlink.Socket

// Without leaves out closed connections that go along.
func (u *Unsettled) Without(orphans []forward.Flow) {
	along := make(map[string]bool)
	for _, f := range orphans {
		along[ends(f)] = true
	}
	u.Closed = slices.DeleteFunc(u.Closed, func(what string) bool { return along[what] })
}

func ends(f forward.Flow) string { return fmt.Sprintf("%v and %v", f.Local, f.Remote) }

// Unsettled sorts them out.
func (all Unowned) Unsettled(along []netip.Prefix, listeners []netip.AddrPort, doors Doors) Unsettled {
	var u Unsettled
	for _, s := range all {
		u.add(s, along, listeners, doors)
	}
	return u
}

func (u *Unsettled) add(s *netlink.Socket, along []netip.Prefix, listeners []netip.AddrPort, doors Doors) {
	f := forward.Flow{Local: endpointOf(s.ID.Source, s.ID.SourcePort), Remote: endpointOf(s.ID.Destination, s.ID.DestinationPort)}
	goes, comesIn := IsAmong(along, f.Local.Addr()), doors.letIn(f)
	heard := slices.ContainsFunc(listeners, func(l netip.AddrPort) bool { return hears(l, f.Local) })
	what := ends(f)
	switch s.State {
	case unix.BPF_TCP_SYN_RECV:
		if goes || comesIn {
			u.Handshakes, u.begun = append(u.Handshakes, what), append(u.begun, f)
		}
	case unix.BPF_TCP_FIN_WAIT1, unix.BPF_TCP_CLOSING, unix.BPF_TCP_LAST_ACK:
		if goes {
			u.Closed = append(u.Closed, what)
		}
	case unix.BPF_TCP_ESTABLISHED, unix.BPF_TCP_CLOSE_WAIT: // nobody has them yet
		switch {
		case !goes && !heard:
		case !heard || !goes && !comesIn:
			u.Stuck = append(u.Stuck, what)
		case isMultipath(s, f):
			u.Stuck = append(u.Stuck, what+" (MPTCP)")
		default:
			u.Waiting, u.waiting = append(u.Waiting, what), append(u.waiting, f)
			if !goes {
				u.Guests = append(u.Guests, f)
			}
		}
	}
}

// isMultipath asks for one of the few that wait. If nobody can tell, it is what nearly all are.
func isMultipath(s *netlink.Socket, f forward.Flow) bool {
	multipath, err := acceptqueue.Multipath(f.Local, f.Remote, s.ID.Interface)
	return multipath && err == nil
}

// AddDeferred adds to those that wait the ones that may be kept from listeners of an image, as they have said
// nothing yet. At an address that does not go along they may be another process's, where it shares the port.
func (u *Unsettled) AddDeferred(m *image.Image, along []netip.Prefix) {
	for _, f := range u.begun {
		goes := IsAmong(along, f.Local.Addr())
		heard := slices.ContainsFunc(m.Files, func(l image.File) bool {
			return l.TCP != nil && defers(l.TCP) && hears(l.TCP.Local, f.Local) && (goes || !inet.IsSet(l.TCP.Options, unix.SOL_SOCKET, unix.SO_REUSEPORT))
		})
		if !heard {
			continue
		}
		u.deferred = append(u.deferred, f)
		u.Waiting = append(u.Waiting, fmt.Sprintf("%v and %v", f.Local, f.Remote))
		if !goes {
			u.Guests = append(u.Guests, f)
		}
	}
}

// KeepQueued counts all connections in accept queues as stuck, for a destination that cannot restore them.
func (u *Unsettled) KeepQueued() {
	for _, what := range u.Waiting {
		u.Stuck = append(u.Stuck, what+" (the destination needs Linux 6.8 or later with BTF to restore it)")
	}
	u.Waiting, u.waiting, u.Guests = nil, nil, nil
}

// Queued lists the connections that wait in accept queues and can migrate.
func (u *Unsettled) Queued() []forward.Flow { return slices.Concat(u.waiting, u.deferred) }

// AddUnfillable adds to those that are stuck the ones that wait in listeners of an image into which nothing can be put: one of MPTCP
// takes a helper beside it (package acceptqueue), in whose way are other listeners, and connections without SO_REUSEADDR.
func (u *Unsettled) AddUnfillable(m *image.Image) {
	listeners := make(map[netip.AddrPort]int)
	for _, at := range Listeners(m) {
		listeners[at]++
	}
	for i := range m.Files {
		l := m.Files[i].TCP
		if l == nil || !l.MPTCP || l.State != tcprepair.Listen || listeners[l.Local] == 1 && inet.IsSet(l.Options, unix.SOL_SOCKET, unix.SO_REUSEADDR) {
			continue
		}
		if at := slices.IndexFunc(u.waiting, func(f forward.Flow) bool { return hears(l.Local, f.Local) }); at >= 0 {
			u.Stuck = append(u.Stuck, ends(u.waiting[at])+" (on an MPTCP listener that shares its port or lacks SO_REUSEADDR)")
		}
	}
}

// hears reports a listener that takes what comes to an end of this host.
func hears(listener, end netip.AddrPort) bool {
	a := listener.Addr().Unmap()
	return listener.Port() == end.Port() && (a == end.Addr() || a.IsUnspecified() && (a.Is6() || end.Addr().Is4()))
}

// Listeners are where the sockets of an image listen.
func Listeners(m *image.Image) []netip.AddrPort {
	var all []netip.AddrPort
	for i := range m.Files {
		if s := m.Files[i].TCP; s != nil && s.State == tcprepair.Listen {
			all = append(all, s.Local)
		}
	}
	return all
}

// ListensHere are the ends at which the listeners of an image can be reached as soon as they are made on this host.
func ListensHere(m *image.Image) ([]netip.AddrPort, error) {
	listeners := slices.DeleteFunc(Listeners(m), func(l netip.AddrPort) bool { return IsAmong(m.Addresses, l.Addr()) })
	if len(listeners) == 0 {
		return nil, nil
	}
	own, err := hostnet.LocalAddresses()
	var ends []netip.AddrPort
	for _, l := range listeners {
		if !l.Addr().Unmap().IsUnspecified() {
			ends = append(ends, l)
			continue
		}
		for a := range own {
			if end := netip.AddrPortFrom(a, l.Port()); hears(l, end) {
				ends = append(ends, end)
			}
		}
	}
	return ends, err
}

func endpointOf(ip []byte, port uint16) netip.AddrPort {
	a, _ := netip.AddrFromSlice(ip)
	return netip.AddrPortFrom(a.Unmap(), port)
}

// isAlong reports an address that goes along with the tree. At preflight it is not known
// which of the host's service addresses those are; with a connection they are.
func isAlong(d *kind.TreeDump, a netip.Addr) bool {
	return IsAmong(d.Addresses, a)
}
