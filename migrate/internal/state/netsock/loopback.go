package netsock

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/sockdiag"
)

// Nobody can pass on a connection at a loopback address: its other end has to go along. The tree need not have a
// descriptor of that. A caller's waits in one of the tree's listeners, and follows with the accept queues. That of a deserted
// connection was closed and has said all.

func isLoopback(f forward.Flow) bool { return f.Local.Addr().IsLoopback() }

// Unpaired are the connections at loopback addresses whose other ends are not in the image.
func Unpaired(m *image.Image) []kind.HeldFile {
	all := kind.HeldFiles(m, func(f *image.File) bool {
		return isConnection(f) && f.TCP.State.Connected() && isLoopback(hostnet.FlowOf(f.TCP)) && !f.PeerInGroup
	})
	if len(all) == 0 {
		return nil
	}
	flows := make(map[forward.Flow]bool)
	eachConnection(m, func(h kind.HeldFile) { flows[hostnet.FlowOf(h.TCP)] = true })
	return slices.DeleteFunc(all, func(h kind.HeldFile) bool { return flows[hostnet.Reversed(hostnet.FlowOf(h.TCP))] })
}

const staysHere = "whose peer is on this host but outside the process tree"

// checkUnpaired makes sure that one of them is a caller, or deserted, unless another process has its other end.
// group are the sockets of the other containers that migrate with it.
func checkUnpaired(d *kind.TreeDump, h kind.HeldFile, group []*netlink.Socket) (outside bool, err error) {
	other := hostnet.Reversed(hostnet.FlowOf(h.TCP))
	if h.PeerInGroup = slices.ContainsFunc(group, func(s *netlink.Socket) bool { return flowOfDiag(s) == other }); h.PeerInGroup {
		return false, nil
	}
	state, inode, err := askEnd(other)
	if err != nil {
		return false, err
	}
	waits := state == unix.BPF_TCP_ESTABLISHED || state == unix.BPF_TCP_CLOSE_WAIT
	over := state == unix.BPF_TCP_CLOSE || state == unix.BPF_TCP_FIN_WAIT2 || state == unix.BPF_TCP_TIME_WAIT
	listener := slices.IndexFunc(d.Image.Files, func(l image.File) bool {
		return l.TCP != nil && l.TCP.State == tcprepair.Listen && hears(l.TCP.Local, other.Local)
	})
	what := fmt.Sprintf("%v is a TCP connection between %v and %v", h.Place, h.TCP.Local, h.TCP.Remote)
	switch {
	case listensAt(group, other.Local) && (waits && inode == 0 || d.Inspect): // a preflight does not stop that container
	case inode != 0 || !isLoopback(other) || (waits || state == unix.BPF_TCP_SYN_RECV) && listener < 0:
		return true, nil
	case waits && !inet.IsSet(d.Image.Files[listener].TCP.Options, unix.SOL_SOCKET, unix.SO_REUSEPORT): // or it may wait in another's
	case over && h.TCP.State == tcprepair.CloseWait:
		d.Warn(migrate.CodeDegraded, "no action needed", "%s, which the peer has closed: received data stays readable, but the socket will be unconnected and the first write will fail instead of the second", what)
	case d.Inspect:
		d.Warn(migrate.CodeDescriptor, "no action needed if the program accepts or closes it soon", "%s, which is opening or closing; the freeze will be retried", what)
	default:
		return false, fmt.Errorf("%w: %s, which is opening or closing", kind.ErrTryAgain, what)
	}
	return false, nil
}

// askEnd tells the state of this host's end of a connection, and its inode if a process has it. One that is not there is closed.
func askEnd(f forward.Flow) (state byte, inode uint32, err error) {
	conn, err := sockdiag.Dial()
	if err != nil {
		return 0, 0, err
	}
	defer conn.Close()
	const loopbackDevice, stateAt, inodeAt = 1, 1, 68 // LOOPBACK_IFINDEX; of struct inet_diag_msg
	m, err := sockdiag.Ask(conn, sockdiag.End{Local: f.Local, Remote: f.Remote, Device: loopbackDevice})
	if m == nil || m[stateAt] == unix.BPF_TCP_LISTEN {
		return unix.BPF_TCP_CLOSE, 0, err
	}
	return m[stateAt], binary.NativeEndian.Uint32(m[inodeAt:]), nil
}

// settleUnpaired ends the deserted ones of an image, when they have been read. What is left are callers.
func settleUnpaired(m *image.Image) error {
	for _, h := range Unpaired(m) {
		switch s := h.TCP; {
		case s.State == tcprepair.CloseWait:
			h.TCP = resetOf(s)
			h.TCP.Failed, h.TCP.Receive, h.TCP.Urgent, h.TCP.UrgentRead = false, s.Receive, s.Urgent, s.UrgentRead
		case len(s.Send.Data) > s.Unsent || s.State == tcprepair.FinWait1 && !s.FINUnsent:
			// If the decision took long it would send that again, and the listener there would answer with a reset.
			return fmt.Errorf("%w: %v is waiting for an ACK on a connection that is not accepted yet", kind.ErrTryAgain, h.Place)
		}
	}
	return nil
}

// arriveAtLoopback tells those among the connections that are at loopback addresses what their peers had said. All ends are made by
// now: nothing drops their answers, and one that finds no socket comes back as a reset.
func arriveAtLoopback(r *kind.TreeRestore, all []kind.HeldFile) error {
	return kind.InParallel(len(all), func(i int) error {
		f := all[i].File
		fd, made := restoredNetwork(r).premade[f]
		if !made || f.PeerInGroup || !stays(r.Image, f) || !isLoopback(hostnet.FlowOf(f.TCP)) {
			return nil
		}
		if err := tcprepair.Arrive(fd, f.TCP.Rest()); err != nil {
			return fmt.Errorf("restoring the %v connection between %v and %v: %w", f.TCP.State, f.TCP.Local, f.TCP.Remote, err)
		}
		return nil
	})
}

// WithCallers are the doors, by which those of an image have come in, too.
func (d Doors) WithCallers(m *image.Image) Doors {
	d.called = make(map[forward.Flow]bool)
	for _, h := range Unpaired(m) {
		d.called[hostnet.Reversed(hostnet.FlowOf(h.TCP))] = true
	}
	return d
}

// ActivateClients activates loopback clients once the accept queues are filled. It may be repeated.
func ActivateClients(all []Connection) (lost []error) { return ForEach(all, tcprepair.Activate) }
