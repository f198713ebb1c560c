package netsock

import (
	"fmt"
	"slices"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/afunix"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// An image for a file (image.Checkpoint) is of a tree that goes on by itself. The peers of its TCP
// connections go on with it, so a copy has none of these: it finds them reset. And when the copy is made
// the files that it has open may have changed.

// cutConnections leaves out what the connections with others consist of. They are not even halted for the image.
func cutConnections(d *kind.TreeDump) error {
	if afunix.HasAhead(d.Image) && !d.Inspect { // who has sent it is in the image, and it is not
		return fmt.Errorf("%w: a unix connection within the process tree has queued data but is not accepted yet", kind.ErrTryAgain)
	}
	inside := make(map[forward.Flow]bool)
	eachConnection(d.Image, func(h kind.HeldFile) { inside[hostnet.FlowOf(h.TCP)] = true })
	for _, h := range kind.HeldFiles(d.Image, isConnection) {
		if s := h.TCP; !s.State.Connected() || !inside[hostnet.Reversed(hostnet.FlowOf(s))] {
			h.Cut = &image.Cut{Local: s.Local, Remote: s.Remote}
			h.TCP = resetOf(s)
		}
	}
	return nil
}

// resetOf is what is left of a socket when its connection was reset.
func resetOf(s *tcprepair.Socket) *tcprepair.Socket {
	return atLoopback(tcprepair.Socket{
		State: tcprepair.Closed, IPv6: s.IPv6, Local: s.Local, UID: s.UID, GID: s.GID,
		Ended: true, Failed: true, Buffers: s.Buffers, Filter: s.Filter, Options: slices.Concat(s.Options, s.Own),
	})
}

// warnCut tells of them.
func warnCut(d *kind.TreeDump, m *image.Image) {
	if n := len(m.Cuts()); n > 0 {
		d.Warn(migrate.CodeConnections, "no action needed", "%d external TCP connections are not saved in the checkpoint; a restored process will find them reset", n)
	}
}
