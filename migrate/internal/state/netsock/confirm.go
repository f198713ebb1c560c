package netsock

import (
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair"
)

// While its packets are held and its process is frozen, a connection with empty queues has nothing to send or
// receive. So it is read without repair mode, and needs no entry in the undo journal. Silence puts it into
// repair mode before the source's copy is killed.

// readUnhalted holds the sockets that ConfirmEarly has read in this way.
var readUnhalted = kind.PerImage(kind.Zero[map[*tcprepair.Socket]bool])

// needsHalt returns a function that selects the connections that DumpConnections has to read in repair mode.
func needsHalt(d *kind.TreeDump) func(*image.File) bool {
	read := *readUnhalted(d)
	return func(f *image.File) bool { return IsLate(f) && !read[f.TCP] }
}

// canStayUnhalted selects connections from an address that migrates to a peer elsewhere. At any other address, the
// FIN of a copy that is killed too early could still reach the peer.
func canStayUnhalted(d *kind.TreeDump, f *image.File) bool {
	if !isConnection(f) || d.Checkpoint || f.PeerInGroup {
		return false
	}
	local, remote := f.TCP.Local.Addr().Unmap(), f.TCP.Remote.Addr().Unmap()
	return isAlong(d, local) && !local.IsLoopback() && !isAlong(d, remote) && !remote.IsLoopback()
}

// ConfirmEarly makes one pass over the connections once all packets are held and the tree is frozen. A pre-staged
// connection that has changed is treated like the others from then on. Those with empty queues are read completely.
func ConfirmEarly(d *kind.TreeDump) error {
	if d.Readers.Descriptors == nil || d.Readers.Sockets == nil {
		return nil
	}
	left, early := make(map[kind.Place]*image.File), false
	for _, h := range kind.HeldFiles(d.Image, func(f *image.File) bool { return isEarly(f) || canStayUnhalted(d, f) }) {
		left[h.Place], early = h.File, early || isEarly(h.File)
	}
	if !early && len(left) < manyConnections {
		return nil
	}
	clock, err := tcprepair.Clock()
	if err != nil {
		return err
	}
	if early {
		d.Image.EarlySince = (clock - sentOf(d).clock + 1) &^ 1 // as DumpQuiet has it
	}
	read := make(map[*tcprepair.Socket]bool, len(left))
	*readUnhalted(d) = read
	var failed error
	for i := 0; i < len(d.Image.Processes) && err == nil; i++ { // after an error, the rest is read in repair mode
		pid := d.Image.Processes[i].PID
		err = d.Readers.Descriptors.Each(procfs.Process{PID: pid}, func(x *kstate.Descriptor) error {
			at := kind.Place{PID: pid, FD: x.FD}
			f := left[at]
			if f == nil {
				return nil
			}
			delete(left, at)
			if isEarly(f) {
				if _, same := isAsSent(d, pid, x); same {
					return nil
				}
				makeLate(f)
			}
			if canStayUnhalted(d, f) {
				read[f.TCP], failed = d.Readers.Sockets.DumpQuiet(f.TCP, x.TCP, clock)
			}
			return failed
		})
	}
	for _, f := range left {
		if isEarly(f) {
			makeLate(f)
		}
	}
	return failed
}

// makeLate gives up a pre-staged connection. The socket that was sent stays unchanged.
func makeLate(f *image.File) {
	s := *f.TCP
	f.Early, f.TCP = 0, &s
}
