package mm

import (
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// RingName is the name that /proc gives to io_uring descriptors and mappings.
const RingName = "anon_inode:[io_uring]"

// A RingMapping is a mapping of an io_uring instance, whose file is not known yet. Package uring handles it.
type RingMapping struct {
	image.RingMapping
	Inode uint64
}

var ringMappingsOf = kind.PerMigration(func() *map[int][]RingMapping { return &map[int][]RingMapping{} })

// RingMappings returns the ones that a process had when its mappings were last read.
func RingMappings(d *kind.TreeDump, pid int) []RingMapping { return (*ringMappingsOf(d))[pid] }

// setRingsAside records the io_uring mappings of a process and returns the others.
func setRingsAside(d *kind.TreeDump, pid int, vmas []procfs.VMA, flags map[uint64]procfs.VMFlags) []procfs.VMA {
	var rings []RingMapping
	others := vmas[:0]
	for i := range vmas {
		v := &vmas[i]
		if v.Name != RingName || !v.Shared {
			others = append(others, *v)
			continue
		}
		rings = append(rings, RingMapping{Inode: v.Inode, RingMapping: image.RingMapping{
			AddressRange: image.AddressRange{Start: v.Start, End: v.End}, Offset: v.Offset, Prot: v.Prot, Flags: flags[v.Start].Image(),
		}})
	}
	if delete(*ringMappingsOf(d), pid); rings != nil {
		(*ringMappingsOf(d))[pid] = rings
	}
	return others
}

// HasRings reports whether a process had AIO or packet rings when its mappings were last read.
func HasRings(d *kind.TreeDump, pid int) bool {
	return MappingsOf(d).rings[pid] || len((*socketMappings(d))[pid]) > 0
}
