package netsock

import (
	"slices"

	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// With DropConnections, a connection that would be forwarded is cut as in a
// checkpoint. The source's socket is not touched until the migration has committed.

func dropConnections(d *kind.TreeDump, all []kind.HeldFile) {
	dropped := make(map[forward.Flow]bool)
	for _, h := range all {
		dropped[hostnet.FlowOf(h.TCP)] = true
		h.Cut, h.Early = &image.Cut{Local: h.TCP.Local, Remote: h.TCP.Remote}, 0
		h.TCP = resetOf(h.TCP)
	}
	d.Image.Tracked = slices.DeleteFunc(d.Image.Tracked, func(t image.Tracked) bool {
		return !t.UDP && dropped[forward.Flow{Local: t.Local, Remote: t.Remote}]
	})
}

// TakeDropped returns the dropped connections of a finished image, for
// [ResetConnections]. In the image they become sockets whose peer has reset them.
func TakeDropped(d *kind.TreeDump, m *image.Image) (all Connections) {
	if d.Checkpoint {
		return nil
	}
	for _, h := range kind.HeldFiles(m, func(f *image.File) bool { return f.Cut != nil }) {
		all, h.Cut = append(all, Connection{Place: h.Place}), nil
	}
	return all
}

// ResetConnections tells the peers that connections have ended. It may be repeated.
func ResetConnections(all []Connection) (failed []error) {
	return ForEach(all, func(fd int, _ *tcprepair.Socket) error { return tcprepair.Reset(fd) })
}
