package mm

import (
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// PacketRings handles mappings of the rings of packet sockets. Their content belongs to the socket, so they are not among the
// mappings of an image.
var PacketRings = kind.Process{
	Name:        "packet rings",
	PartOf:      image.SharesMemory,
	DumpsInTurn: true,
	Dump: func(d *kind.ProcessDump) error {
		for _, v := range (*socketMappings(d))[d.Proc.PID] {
			d.AtLast(func() error { // any process may have the descriptor
				notePacketRing(d, &v)
				return nil
			})
		}
		return nil
	},
	Restore: func(r *kind.ProcessRestore) error {
		for _, ring := range r.Process.Memory.PacketRings {
			own, open := r.Files[ring.File]
			if !open {
				return fmt.Errorf("no process has the socket of the ring at %#x open", ring.Start)
			}
			fd, err := kind.Give(r.Ctx, r.Shell, own)
			if err != nil {
				return err
			}
			b := r.Batch()
			b.Call(unix.SYS_MMAP, uintptr(ring.Start), uintptr(ring.Bytes()), uintptr(ring.Prot), unix.MAP_SHARED|unix.MAP_FIXED_NOREPLACE, fd, 0)
			b.Call(unix.SYS_CLOSE, fd)
			if err := b.RunAll(r.Ctx); err != nil {
				return fmt.Errorf("mapping the ring at %#x: %w", ring.Start, err)
			}
		}
		return nil
	},
}

// socketMappings are the mappings of sockets by process, as last read.
var socketMappings = kind.PerMigration(func() *map[int][]procfs.VMA { return &map[int][]procfs.VMA{} })

func isSocketMapping(v *procfs.VMA) bool { return strings.HasPrefix(v.Name, "socket:[") }

func notePacketRing(d *kind.ProcessDump, v *procfs.VMA) {
	for _, o := range d.Open[v.Name] {
		if s := d.Image.Files[o.Index].Packet; s != nil && v.Shared && v.Offset == 0 && v.End-v.Start == s.RingBytes() {
			ring := image.PacketRing{AddressRange: image.AddressRange{Start: v.Start, End: v.End}, Prot: v.Prot, File: o.Index}
			d.Process.Memory.PacketRings = append(d.Process.Memory.PacketRings, ring)
			return
		}
	}
	d.Block(migrate.CodeMapping, kind.MappingHint(v.Name), "process %d maps %s at %#x, which is not the whole ring of an open packet socket", d.Proc.PID, v.Name, v.Start)
}
