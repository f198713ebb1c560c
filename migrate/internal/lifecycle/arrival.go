package lifecycle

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
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/format/persist"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/afunix"
	"github.com/pagurus-project/pagurus/migrate/internal/state/anon"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/migrate/internal/state/stdio"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
	"github.com/pagurus-project/pagurus/migrate/rights"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/acceptqueue"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/orphan"
	"github.com/pagurus-project/pagurus/tcprepair/udp"
)

// An Arrival is what is left to do for the sockets of a restored tree when it is to run
// here: their addresses are the host's by then. It is plain data, to be kept for who takes
// over from an agent that died.
type Arrival struct {
	Connections []netsock.Connection // that are in repair mode
	Callers     []netsock.Connection // likewise, until their other ends are here (loopback.go)
	Settled     []netsock.SettledConnections
	Begun       []netsock.BegunSocket
	Datagrams   []udp.Datagram       // that were not read yet
	Anywhere    []udp.Datagram       // likewise, of sockets for all addresses
	Lost        int                  // datagrams that cannot be delivered
	Unread      []string             // what was left behind in the queues of raw, ping and packet sockets
	Names       []afunix.Name        // of unix sockets, under which nobody finds them yet
	Lodging     netsock.Lodging      // of connections at addresses of other hosts
	Waiting     int                  // connections in the source's listeners: who has its word asks for them
	Ahead       []afunix.AheadClient // which wait in listeners here: likewise
	TimeWaits   image.TimeWaits
	Orphans     []*tcprepair.Socket
	Logs        []string // that are made for detached processes
	Watches     []anon.Watching
	Touched     []netsock.TouchedSocket
	Addresses   []netip.Addr         // that come along
	Tracked     []image.Tracked      `cbor:",omitempty"` // conntrack entries to create
	Tuns        []netsock.PendingTun `cbor:",omitempty"`
	Leases      []file.WriteLease    `cbor:",omitempty"`
	Handshakes  []netsock.Handshake  `cbor:",omitempty"`
}

// ArrivalOf is that of an image's sockets, the name that of guests. It is to be kept before they
// are made, and again afterwards. What comes along has its names by now.
func ArrivalOf(m *image.Image, name string, early *netsock.EarlyConnections, along *stage.Stage, limit *rights.Limit) (a Arrival, err error) {
	callers := netsock.Unpaired(m)
	late := kind.HeldFiles(m, netsock.IsLate)
	rests := make([]*tcprepair.Socket, len(late))
	_ = kind.InParallel(len(late), func(i int) error { // never fails
		rests[i] = late[i].TCP.Rest()
		return nil
	})
	for i, h := range late {
		if c := (netsock.Connection{Place: h.Place, Rest: rests[i]}); slices.Contains(callers, h) {
			a.Callers = append(a.Callers, c)
		} else {
			a.Connections = append(a.Connections, c)
		}
		if h.TCP.Urgent != 0 || h.TCP.Ended {
			a.Touched = append(a.Touched, netsock.TouchedSocket{Place: h.Place, Owner: h.Owner, Nonblock: h.Flags&unix.O_NONBLOCK != 0})
		}
	}
	for _, p := range m.Addresses {
		a.Addresses = append(a.Addresses, p.Addr())
	}
	a.Settled = netsock.Settled(m, early)
	a.Handshakes, a.Tuns, a.Leases = netsock.Handshakes(m), netsock.PendingTuns(m), file.WriteLeases(m)
	a.Begun = netsock.BegunSockets(m)
	a.Datagrams, a.Anywhere, a.Lost = netsock.Datagrams(m)
	a.Unread = netsock.Unread(m)
	a.Names, err = afunix.Names(m, along, limit)
	carried := m.Tracked
	if limit != nil { // only root may set a mark or a NAT binding
		carried = nil
	}
	a.Tracked = hostnet.Entries(m, carried)
	a.Lodging = netsock.Lodging{Name: name, Flows: netsock.StayingFlows(m)}
	a.Waiting, a.Ahead = m.Waiting, afunix.AheadClients(m)
	a.TimeWaits, a.Orphans, a.Logs, a.Watches = netsock.TimeWaits(m), netsock.Orphans(m), stdio.NewLogs(m), anon.Watchings(m)
	return a, err
}

func (a *Arrival) empty() bool {
	return len(a.Connections) == 0 && len(a.Settled) == 0 && len(a.Begun) == 0 && len(a.Datagrams)+len(a.Anywhere) == 0 && a.Lost == 0 && len(a.Unread) == 0 && len(a.Names) == 0 &&
		a.Waiting == 0 && len(a.Callers) == 0 && len(a.Ahead) == 0 && len(a.Logs) == 0 && len(a.Watches) == 0 && len(a.Tracked) == 0 &&
		len(a.Handshakes)+len(a.Tuns)+len(a.Leases) == 0
}

// Stages reports something that others can see before it is decided.
func (a *Arrival) Stages() bool { return len(a.Names) > 0 || len(a.Logs) > 0 }

// Discard takes away what stands ready for an arrival that will not be. It may be repeated.
func (a *Arrival) Discard() error {
	return errors.Join(append(a.Settle(), stdio.RemoveLogs(a.Logs))...)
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
		if err := a.Names[i].Withdraw(); err != nil {
			lost = append(lost, err)
		}
	}
	return lost
}

// Mend comes before an Arrive that is repeated: it puts right what the last one may have left half done, and returns what is lost.
func (a *Arrival) Mend() (lost []error) {
	for _, s := range a.Touched {
		lost = append(lost, netsock.ForEach([]netsock.Connection{{Place: s.Place}}, func(fd int, _ *tcprepair.Socket) error {
			if err := unix.SetNonblock(fd, s.Nonblock); err != nil || s.Owner == nil {
				return err
			}
			return file.SetFileOwner(fd, s.Owner)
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
func (a *Arrival) Arrive(early *netsock.EarlyConnections) (lost []error) {
	if a.empty() {
		return nil
	}
	if err := hostnet.Track(a.Tracked); err != nil {
		lost = append(lost, err)
	}
	guests, err := a.Lodging.Enter()
	if err != nil {
		lost = append(lost, fmt.Errorf("forwarded connections: %w", err))
	}
	restorer, err := tcprepair.NewRestorer()
	if err != nil {
		restorer = &tcprepair.Restorer{} // slower
	}
	lost = append(lost, netsock.ForEach(a.Connections, func(fd int, s *tcprepair.Socket) error {
		if guests[hostnet.FlowOf(s)] {
			if err := inet.MakeGuest(fd, s.IPv6); err != nil {
				return errors.Join(err, tcprepair.Reset(fd))
			}
		}
		if err := netsock.Arrive(fd, s); err != nil {
			return err
		}
		return restorer.Activate(fd, s)
	})...)
	for i := range a.Settled {
		lost = append(lost, a.Settled[i].Activate(restorer, early)...)
	}
	for i := range a.Names {
		if err := a.Names[i].Staged.Publish(); err != nil && (!a.Names[i].Along || !errors.Is(err, fs.ErrNotExist)) {
			lost = append(lost, err)
			_ = a.Names[i].Staged.Discard() // has failed for the same reason, if it does
		}
	}
	for i := range a.Begun {
		if err := a.Begun[i].Begin(); err != nil {
			lost = append(lost, err)
		}
	}
	homeless, err := netsock.DeliverDatagrams(a.Datagrams, false)
	_, failed := netsock.DeliverDatagrams(a.Anywhere, true)
	if err := errors.Join(err, failed); err != nil {
		lost = append(lost, err)
	}
	if n := a.Lost + homeless; n > 0 {
		lost = append(lost, kind.Minor(fmt.Errorf("%d unread datagrams that the destination cannot deliver unchanged", n)))
	}
	for _, what := range a.Unread {
		lost = append(lost, kind.Minor(errors.New(what)))
	}
	return lost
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

// WarmArrival fills the encoder's type cache, which the first Save of a process would do in the freeze. Every container has a new worker process.
func WarmArrival() {
	_, _ = cbor.Marshal(&Arrival{Connections: []netsock.Connection{{Rest: new(tcprepair.Socket)}}}) // Save reports any error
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

// Fill puts what waited at the source into the queues of the arrived processes' listeners. The guests
// among it belong to the arrival from now on, which keep saves. What is lost is returned.
func (a *Arrival) Fill(filler *acceptqueue.Filler, queues *image.AcceptQueues, along []netip.Prefix, keep func() error) (lost []error) {
	queued := hostnet.Queued(queues)
	if err := hostnet.TrackQueued(queued, a.Tracked); err != nil {
		lost = append(lost, err)
	}
	flows := hostnet.External(hostnet.NewView(along, a.Tracked).Staying(queued))
	if len(flows) == 0 {
		return append(lost, netsock.FillListeners(filler, queues, along)...)
	}
	defer hostnet.PauseSweep()()
	a.Lodging.Flows = slices.Concat(a.Lodging.Flows, flows)
	err := keep()
	_, err1 := hostnet.Accept(a.Lodging.Name, a.Lodging.Flows)
	lost = append(lost, netsock.FillListeners(filler, queues, along)...)
	// Until now what comes for those that are at home was passed on to the source, which holds it.
	if err := errors.Join(err, err1, hostnet.Redirect(flows, nil)); err != nil {
		lost = append(lost, fmt.Errorf("forwarded connections: %w", err))
	}
	return lost
}
