package netsock

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/afunix"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/acceptqueue"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// What waits in listeners to be accepted stays there until the decision, as it could not be
// put back from a host that dies:
//
//	source                                          destination
//	  image: how many wait
//	                                                  COMMIT; sockets live
//	  ◀──────────────────────────────────── "accepting", and it waits
//	DrainListeners ── image.AcceptQueues ──▶ Arrival.Fill
//	                                                  it runs

// CanFillListeners says why this kernel cannot do that as a destination; nil: it can.
var CanFillListeners = sync.OnceValue(acceptqueue.Supported)

// CanRestoreHalfOpen does the same for handshakes that are not complete. Only a success is remembered.
func CanRestoreHalfOpen() error {
	if restoresHalfOpen.Load() {
		return nil
	}
	err := acceptqueue.HalfOpenSupported()
	restoresHalfOpen.Store(err == nil)
	return err
}

var restoresHalfOpen atomic.Bool

// CheckAcceptQueues warns if this host could not take over the connections that wait in the image's listeners.
func CheckAcceptQueues(c *kind.Check) {
	if len(Listeners(c.Image)) == 0 || c.Image.Checkpoint {
		return
	}
	if err := CanFillListeners(); err != nil {
		c.Warn(migrate.CodeDescriptor, "no action needed, unless the program stops accepting", "new clients will wait until the program has emptied its accept queues, and the migration aborts if it does not: %v", err)
	}
}

// canWait reports an address of a listener of which what waits can be handed over.
func canWait(d *kind.TreeDump, a netip.Addr) bool {
	return isAlong(d, a) || a.IsUnspecified()
}

// Doors are the ends at addresses that do not go along by which connections from other hosts come to
// a tree's listeners. Those that wait there are guests on the next host (guests.go).
type Doors struct {
	ends   map[netip.AddrPort]bool
	own    hostnet.Addresses
	guests map[forward.Flow]bool
	called map[forward.Flow]bool // by the tree itself (loopback.go)
}

// doorsOf finds them, at addresses on the link by which the next host is reached. Where that is not known,
// there are none.
func doorsOf(listeners []netip.AddrPort, next netip.Addr) (d Doors, err error) {
	if len(listeners) == 0 || !next.IsValid() {
		return d, nil
	}
	if d.own, err = hostnet.LocalAddresses(); err != nil {
		return d, err
	}
	here, err := addressesToward(next)
	if err != nil {
		return d, err
	}
	if d.guests, err = hostnet.Accepted(); err != nil {
		return d, err
	}
	for f := range d.guests { // they may not have been accepted on this host, either
		here = append(here, f.Local.Addr())
	}
	d.ends = make(map[netip.AddrPort]bool)
	for _, l := range listeners {
		for _, a := range here {
			if end := netip.AddrPortFrom(a, l.Port()); hears(l, end) {
				d.ends[end] = true
			}
		}
	}
	return d, nil
}

// addressesToward are those at which other hosts reach this one by the device that leads to another host.
func addressesToward(there netip.Addr) ([]netip.Addr, error) {
	device, err := deviceToward(there)
	if errors.Is(err, unix.ENETUNREACH) { // as from a container on an internal network
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	list, err := device.Addrs()
	if err != nil {
		return nil, err
	}
	at := make(map[netip.Addr]bool)
	for _, a := range list {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			at[p.Addr()] = true
		}
	}
	all, err := hostnet.Reachable(netip.Addr{})
	return slices.DeleteFunc(all, func(a netip.Addr) bool { return !at[a] }), err
}

// Ends lists them.
func (d Doors) Ends() []netip.AddrPort { return slices.Collect(maps.Keys(d.ends)) }

// letIn reports a connection that has come by one of them, and whose other end is on another host, or goes along.
func (d Doors) letIn(f forward.Flow) bool {
	return d.called[f] || d.ends[f.Local] && !d.own.Has(f.Remote.Addr()) && !d.guests[hostnet.Reversed(f)]
}

// DrainListeners accepts what waits in the listeners of an image at the source, where the process
// never runs again: of TCP at addresses that go along, and these guests, and of unix sockets. Whoever else
// has come is reset. Where deferred is nil, those are left that have said nothing yet to a listener which
// waits for that.
func DrainListeners(m *image.Image, guests []forward.Flow, deferred *acceptqueue.Deferred) *image.AcceptQueues {
	queues, isGuest := &image.AcceptQueues{}, hostnet.SetOf(guests)
	held := func(local, remote netip.AddrPort) bool {
		return IsAmong(m.Addresses, local.Addr()) || isGuest[forward.Flow{Local: local, Remote: remote}]
	}
	kind.EachFile(m, func(h kind.HeldFile) {
		f := h.File
		if h.Passed != 0 || f.TCP == nil || f.TCP.State != tcprepair.Listen {
			return
		}
		own, err := h.Duplicate()
		if err != nil {
			queues.Lost = append(queues.Lost, fmt.Sprintf("the accept queue of %v: %v", f.TCP.Local, err))
			return
		}
		defer unix.Close(own)
		waiting, errs := acceptqueue.Drain(own, held)
		for _, err := range errs {
			queues.Lost = append(queues.Lost, err.Error())
		}
		for _, s := range waiting {
			s.InheritKey(f.TCP)
		}
		if len(waiting) > 0 {
			queues.Queues = append(queues.Queues, image.AcceptQueue{PID: h.PID, FD: h.FD, Connections: waiting})
		}
	})
	if deferred != nil {
		drainDeferred(m, queues, deferred, held)
	}
	afunix.DrainClients(m, queues)
	return queues
}

// drainDeferred adds those that the kernel has kept back.
func drainDeferred(m *image.Image, queues *image.AcceptQueues, deferred *acceptqueue.Deferred, held func(local, remote netip.AddrPort) bool) {
	listeners := listenersWith(m, defers)
	if len(listeners) == 0 {
		return
	}
	waiting, errs := deferred.Drain(func(local, remote netip.AddrPort) bool { return listeners.hearing(local) != nil && held(local, remote) })
	for _, err := range errs {
		queues.Lost = append(queues.Lost, err.Error())
	}
	for _, s := range waiting {
		at := listeners.hearing(hostnet.FlowOf(s).Local)
		s.InheritKey(at.TCP)
		queues.Queues = append(queues.Queues, image.AcceptQueue{PID: at.PID, FD: at.FD, Connections: []*tcprepair.Socket{s}})
	}
}

// defers reports a listener that is told of connections when there is something to read.
func defers(s *tcprepair.Socket) bool {
	return s.State == tcprepair.Listen && inet.IsSet(s.Options, unix.SOL_TCP, unix.TCP_DEFER_ACCEPT)
}

// fillFor bounds how long a process stands still for that. Who is left then is reset.
const fillFor = 5 * time.Second

// FillListeners puts connections into the queues of listeners of processes that stand still on
// this host. It has the addresses that go along, and those at other hosts' are its guests. What is
// lost is returned.
func FillListeners(filler *acceptqueue.Filler, queues *image.AcceptQueues, along []netip.Prefix) (lost []error) {
	here, err := hostnet.LocalAddresses()
	if err != nil {
		return []error{err}
	}
	until := time.Now().Add(fillFor)
	for _, q := range queues.Queues {
		own, err := kind.Duplicate(q.PID, q.FD)
		if err != nil {
			lost = append(lost, fmt.Errorf("%d connections in the accept queue: %w", len(q.Connections), err))
			continue
		}
		late := 0
		for _, s := range q.Connections {
			guest := !IsAmong(along, s.Local.Addr()) && !here.Has(s.Local.Addr())
			err := errTooLate
			if time.Now().Before(until) {
				err = put(filler, own, s, guest, q.HalfOpen)
			}
			// Who only listens would wait for ever. The peer of a half-open connection may still repeat its SYN.
			if err != nil && !q.HalfOpen && !errors.Is(err, acceptqueue.ErrIncomplete) && !errors.Is(err, acceptqueue.ErrExists) {
				err = errors.Join(err, s.Refuse(guest))
			}
			switch {
			case errors.Is(err, errTooLate):
				late++
			case err != nil:
				lost = append(lost, fmt.Errorf("the connection between %v and %v in the accept queue: %w", s.Local, s.Remote, err))
			}
		}
		if late > 0 {
			lost = append(lost, fmt.Errorf("%d connections in the accept queue: %w", late, errTooLate))
		}
		unix.Close(own)
	}
	return lost
}

var errTooLate = errors.New("timed out")

func put(filler *acceptqueue.Filler, listener int, s *tcprepair.Socket, guest, halfOpen bool) error {
	if halfOpen {
		return filler.PutHalfOpen(listener, s)
	}
	if guest {
		return filler.PutGuest(listener, s)
	}
	return filler.Put(listener, s)
}
