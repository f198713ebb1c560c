package precopy

import (
	"context"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/addrset"
	"github.com/pagurus-project/pagurus/migrate/internal/tracee"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
)

// verifyChunk is how many pages are summed up together: a difference is found
// that exactly.
const verifyChunk = 256

// Checksums sums the pages of the frozen tree that the page tables show as
// populated or that were ever sent. Unless whole is set, it covers only huge pages.
func (m *Memory) Checksums(ctx context.Context, tree tracee.Tree, img *image.Image, whole bool) (*wire.Verify, error) {
	var runs []pageserver.Run
	for i, p := range m.processes(tree) {
		mem := &img.Processes[i].Memory
		var held, room []image.AddressRange
		for j := range mem.Mappings {
			mapping := &mem.Mappings[j]
			if !mapping.Private() || !whole && mapping.HugePage == 0 {
				continue
			}
			there, err := p.populated(mapping, mapping.AddressRange)
			if err != nil {
				return nil, err
			}
			held, room = append(held, there...), append(room, mapping.AddressRange)
		}
		all := addrset.Union(held, inSet(p.sent, addrset.Union(room))).Without(addrset.Union(mem.Guards))
		runs = appendRuns(runs, mem.Space, all)
	}
	for i := 0; whole && i < len(img.Objects); i++ {
		o := m.objects[i]
		there, err := o.extents(img.Objects[i].Bytes)
		if err != nil {
			return nil, err
		}
		runs = appendRuns(runs, o.space, addrset.Union(there, o.sent))
	}
	digests, err := pageserver.DigestChunks(ctx, m, runs, verifyChunk)
	if err != nil {
		return nil, err
	}
	v := &wire.Verify{ChunkPages: verifyChunk}
	for _, r := range runs {
		v.Runs = append(v.Runs, wire.Run{Space: uint32(r.Space), First: uint64(r.First), Pages: r.Pages})
	}
	for _, d := range digests {
		v.Digests = append(v.Digests, uint64(d))
	}
	return v, nil
}
