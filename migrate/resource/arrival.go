package resource

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"

	"github.com/fxamacker/cbor/v2"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/internal/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/persist"
	"github.com/pagurus-project/pagurus/migrate/rights"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/orphan"
	"github.com/pagurus-project/pagurus/tcprepair/udp"
)

// An Arrival is what is left to do for the sockets of a restored tree when it is to run
// here: their addresses are the host's by then. It is plain data, to be kept for who takes
// over from an agent that died.
type Arrival struct {
	Connections []Connection // that are in repair mode
	Callers     []Connection // likewise, until their other ends are here (loopback.go)
	Settled     []SettledConnections
	Begun       []BegunSocket
	Datagrams   []udp.Datagram // that were not read yet
	Anywhere    []udp.Datagram // likewise, of sockets for all addresses
	Lost        int            // datagrams that cannot be delivered
	Unread      []string       // what was left behind in the queues of raw, ping and packet sockets
	Names       []Name         // of unix sockets, under which nobody finds them yet
	Lodging     Lodging        // of connections at addresses of other hosts
	Waiting     int            // connections in the source's listeners: who has its word asks for them
	Ahead       []AheadClient  // which wait in listeners here: likewise
	TimeWaits   image.TimeWaits
	Orphans     []*tcprepair.Socket
	Logs        []string // that are made for detached processes
	Watches     []Watching
	Touched     []TouchedSocket
	Addresses   []netip.Addr    // that come along
	Tracked     []image.Tracked `cbor:",omitempty"` // conntrack entries to create
}

// A TouchedSocket is a connection of which Arrive changes something for an instant, with what that is to be.
type TouchedSocket struct {
	Place
	Owner    *image.Owner // for urgent data; nil: it has none
	Nonblock bool         // for one that was refused
}

// SettledConnections are those of a process that crossed ahead of the freeze. They have only to leave repair mode, and are many.
type SettledConnections struct {
	_     struct{} `cbor:",toarray"`
	PID   int
	FDs   []int
	Rest  *tcprepair.Socket // of each
	early []int             // their places in EarlyConnections
}

// settled lists them, together where they are alike.
func settled(m *image.Image, early *EarlyConnections) (all []SettledConnections) {
	type alike struct {
		pid  int
		rest *tcprepair.Socket
	}
	places := make(map[alike]int)
	for _, h := range heldFiles(m, isEarly) {
		rest := early.made[h.Early-1].rest
		at, ok := places[alike{h.PID, rest}]
		if !ok {
			at = len(all)
			places[alike{h.PID, rest}] = at
			all = append(all, SettledConnections{PID: h.PID, Rest: rest})
		}
		all[at].FDs, all[at].early = append(all[at].FDs, h.FD), append(all[at].early, h.Early-1)
	}
	return all
}

// ArrivalOf is that of an image's sockets, the name that of guests. It is to be kept before they
// are made, and again afterwards. What comes along has its names by now.
func ArrivalOf(m *image.Image, name string, early *EarlyConnections, along *Stage, limit *rights.Limit) (a Arrival, err error) {
	callers := unpaired(m)
	for _, h := range heldFiles(m, isLate) {
		if c := (Connection{Place: h.Place, Rest: h.TCP.Rest()}); slices.Contains(callers, h) {
			a.Callers = append(a.Callers, c)
		} else {
			a.Connections = append(a.Connections, c)
		}
		if h.TCP.Urgent != 0 || h.TCP.Ended {
			a.Touched = append(a.Touched, TouchedSocket{h.Place, h.Owner, h.Flags&unix.O_NONBLOCK != 0})
		}
	}
	for _, p := range m.Addresses {
		a.Addresses = append(a.Addresses, p.Addr())
	}
	a.Settled = settled(m, early)
	a.Begun = begunSockets(m)
	a.Datagrams, a.Anywhere, a.Lost = datagrams(m)
	a.Unread = unread(m)
	a.Names, err = names(m, along, limit)
	carried := m.Tracked
	if limit != nil { // only root may set a mark or a NAT binding
		carried = nil
	}
	a.Tracked = hostnet.Entries(m, carried)
	a.Lodging = Lodging{name, StayingFlows(m)}
	a.Waiting, a.Ahead = m.Waiting, aheadClients(m)
	a.TimeWaits, a.Orphans, a.Logs, a.Watches = timeWaits(m), orphans(m), newLogs(m), watchings(m)
	return a, err
}

func (a *Arrival) empty() bool {
	return len(a.Connections) == 0 && len(a.Settled) == 0 && len(a.Begun) == 0 && len(a.Datagrams)+len(a.Anywhere) == 0 && a.Lost == 0 && len(a.Unread) == 0 && len(a.Names) == 0 &&
		a.Waiting == 0 && len(a.Callers) == 0 && len(a.Ahead) == 0 && len(a.Logs) == 0 && len(a.Watches) == 0 && len(a.Tracked) == 0
}

// Stages reports something that others can see before it is decided.
func (a *Arrival) Stages() bool { return len(a.Names) > 0 || len(a.Logs) > 0 }

// Discard takes away what stands ready for an arrival that will not be. It may be repeated.
func (a *Arrival) Discard() error {
	return errors.Join(append(a.Settle(), removeLogs(a.Logs))...)
}

// Settle lets go of what Arrive has kept for Withdraw, when the processes run. It may be repeated. What could not be removed is returned.
func (a *Arrival) Settle() (left []error) {
	for i := range a.Names {
		if err := a.Names[i].Staged.Discard(); err != nil {
			left = append(left, err)
		}
	}
	return left
}

// Withdraw comes before Discard for a tree that was killed after Arrive, and has never run. The paths of its unix sockets lead
// where they did before. What the kernel keeps of its connections, for minutes, is ended: it would be in the way of the next move.
// It may be repeated. What is lost, or may be, is returned.
func (a *Arrival) Withdraw() (lost []error) {
	_ = orphan.DestroyAt(a.Addresses)                          // or the kernel does, in its time
	_ = hostnet.Untrack(&image.Image{Tracked: a.Tracked}, nil) // likewise
	for i := range a.Names {
		if err := a.Names[i].withdraw(); err != nil {
			lost = append(lost, err)
		}
	}
	return lost
}

// Mend comes before an Arrive that is repeated: it puts right what the last one may have left half done, and returns what is lost.
func (a *Arrival) Mend() (lost []error) {
	for _, s := range a.Touched {
		lost = append(lost, forEach([]Connection{{Place: s.Place}}, func(fd int, _ *tcprepair.Socket) error {
			if err := unix.SetNonblock(fd, s.Nonblock); err != nil || s.Owner == nil {
				return err
			}
			return setFileOwner(fd, s.Owner)
		})...)
	}
	if n := len(a.Datagrams) + len(a.Anywhere); n > 0 {
		lost = append(lost, fmt.Errorf("%d unread datagrams may have been delivered twice", n))
	}
	return lost
}

// Arrive lets the connections live, delivers the datagrams and puts unix sockets where they
// are found, before the processes run.
// It may be repeated; datagrams can come twice then, as in any network. What is lost is
// returned. Of early nothing is left.
func (a *Arrival) Arrive(early *EarlyConnections) (lost []error) {
	if a.empty() {
		return nil
	}
	if err := hostnet.Track(a.Tracked); err != nil {
		lost = append(lost, err)
	}
	guests, err := a.Lodging.enter()
	if err != nil {
		lost = append(lost, fmt.Errorf("forwarded connections: %w", err))
	}
	restorer, err := tcprepair.NewRestorer()
	if err != nil {
		restorer = &tcprepair.Restorer{} // slower
	}
	lost = append(lost, forEach(a.Connections, func(fd int, s *tcprepair.Socket) error {
		if guests[hostnet.FlowOf(s)] {
			if err := inet.MakeGuest(fd, s.IPv6); err != nil {
				return errors.Join(err, tcprepair.Reset(fd))
			}
		}
		if err := arrive(fd, s); err != nil {
			return err
		}
		return restorer.Activate(fd, s)
	})...)
	for i := range a.Settled {
		lost = append(lost, a.Settled[i].activate(restorer, early)...)
	}
	for i := range a.Names {
		if err := a.Names[i].Staged.Publish(); err != nil && (!a.Names[i].Along || !errors.Is(err, fs.ErrNotExist)) {
			lost = append(lost, err)
			_ = a.Names[i].Staged.Discard() // has failed for the same reason, if it does
		}
	}
	for i := range a.Begun {
		if err := a.Begun[i].begin(); err != nil {
			lost = append(lost, err)
		}
	}
	homeless, err := deliverDatagrams(a.Datagrams, false)
	_, failed := deliverDatagrams(a.Anywhere, true)
	if err := errors.Join(err, failed); err != nil {
		lost = append(lost, err)
	}
	if n := a.Lost + homeless; n > 0 {
		lost = append(lost, fmt.Errorf("%d unread datagrams that the destination cannot deliver unchanged", n))
	}
	for _, what := range a.Unread {
		lost = append(lost, errors.New(what))
	}
	return lost
}

// activate lets them live, by descriptors that are ours still, if there are any.
func (c *SettledConnections) activate(restorer *tcprepair.Restorer, early *EarlyConnections) (lost []error) {
	if len(c.early) == 0 {
		all := make([]Connection, len(c.FDs))
		for i, fd := range c.FDs {
			all[i] = Connection{Place: Place{PID: c.PID, FD: fd}, Rest: c.Rest}
		}
		return forEach(all, restorer.Activate)
	}
	errs := make([]error, len(c.early))
	_ = inParallel(len(c.early), func(i int) error { // has nothing to tell
		own := &early.made[c.early[i]]
		if err := errors.Join(restorer.Activate(own.fd, c.Rest), own.close()); err != nil {
			errs[i] = fmt.Errorf("the TCP connection at descriptor %d of process %d: %w", c.FDs[i], c.PID, err)
		}
		return nil
	})
	c.early = nil // another time they are borrowed
	return slices.DeleteFunc(errs, func(err error) bool { return err == nil })
}

// arrive goes on with a connection. Of its urgent data the program was told when the peer sent it: the
// signal (SIGURG) is not to come again, now that it is made here. One that it fails for is reset.
func arrive(fd int, s *tcprepair.Socket) error {
	if s.Urgent == 0 {
		return tcprepair.Arrive(fd, s)
	}
	owner, err := fileOwner(fd)
	if err == nil && owner.ID != 0 {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_SETOWN, 0)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("suppressing SIGURG: %w", err), tcprepair.Reset(fd))
	}
	err = tcprepair.Arrive(fd, s)
	if failed := setFileOwner(fd, &owner); failed != nil {
		return errors.Join(err, failed, tcprepair.Reset(fd))
	}
	return err
}

// Save keeps it in a file. If there is nothing to do, there is none.
func (a *Arrival) Save(path string) error {
	if a.empty() && len(a.TimeWaits.All) == 0 && len(a.Orphans) == 0 {
		RemoveArrival(path)
		return nil
	}
	data, err := cbor.Marshal(a)
	if err == nil {
		err = atomicfile.WriteUnsynced(path, data, 0o600)
	}
	if err != nil {
		return fmt.Errorf("saving socket state: %w", err)
	}
	return nil
}

// RemoveArrival removes the file, if there is one.
func RemoveArrival(path string) {
	for _, name := range []string{path, path + atomicfile.PartialSuffix} {
		_ = os.Remove(name) // may not be there
	}
}

// LoadArrival is the other half of Save.
func LoadArrival(path string) (a Arrival, err error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return a, nil
	}
	if err == nil {
		err = persist.UnmarshalCBOR(data, &a)
	}
	if err != nil {
		return a, fmt.Errorf("loading saved socket state: %w", err)
	}
	return a, nil
}
