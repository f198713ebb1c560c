package precopy

import (
	"time"

	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
)

// verifyChunk is how many pages are summed up together: a difference is found
// that exactly.
const verifyChunk = 256

// comparedBytes is how much memory a freeze is assumed to compare in a second.
const comparedBytes = 1 << 30

// ComparisonTime estimates how long comparing memory adds to a freeze.
func ComparisonTime(bytes uint64) time.Duration {
	return time.Duration(float64(bytes) / comparedBytes * float64(time.Second))
}

// ToCompare lists the pages of the frozen tree that the hosts have to compare, without digests.
// These are the suspect and the huge pages or, if whole is set, all that are populated or were
// ever sent. Pages that are left to post-copy are never among them. With whole, it also checks the guard pages.
func (m *Memory) ToCompare(tree tracee.Tree, img *image.Image, whole bool) (*wire.Verify, error) {
	var runs []pageserver.Run
	for i, p := range m.processes(tree) {
		mem := &img.Processes[i].Memory
		var held, room []image.AddressRange
		var empty map[image.AddressRange]bool
		if whole {
			if err := p.verifyGuards(mem); err != nil {
				return nil, err
			}
			empty = dirty.EmptyMappings(p.PID, mem.Mappings)
		}
		for j := range mem.Mappings {
			mapping := &mem.Mappings[j]
			if !mapping.Private() || !whole && mapping.HugePage == 0 {
				continue
			}
			room = append(room, mapping.AddressRange)
			if _, is := empty[mapping.AddressRange]; is {
				continue
			}
			there, err := p.populated(mapping, mapping.AddressRange)
			if err != nil {
				return nil, err
			}
			held = append(held, there...)
		}
		all := addrset.Union(held, inSet(p.sent, addrset.Union(room)), m.suspectsOf(p)).Without(addrset.Union(mem.Guards))
		runs = appendRuns(runs, mem.Space, all.Without(inSet(p.pending, all)))
	}
	for i := 0; whole && i < len(img.Objects); i++ {
		o := m.objects[i]
		there, err := o.extents(img.Objects[i].Bytes)
		if err != nil {
			return nil, err
		}
		runs = appendRuns(runs, o.space, addrset.Union(there, o.sent))
	}
	v := &wire.Verify{ChunkPages: verifyChunk}
	for _, r := range runs {
		v.Runs = append(v.Runs, wire.Run{Space: uint32(r.Space), First: uint64(r.First), Pages: r.Pages})
	}
	return v, nil
}
