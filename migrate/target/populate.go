package target

import (
	"context"
	"os"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/uffd"
	"github.com/pagurus-project/pagurus/pageserver"
)

// A populator places the pages of the first round with UFFDIO_COPY, which allocates and fills
// them in bulk. A write to a new page costs a fault, and the kernel clears the page first.
// It is closed before anything else touches the process's memory.
type populator struct {
	mu      sync.RWMutex
	file    *uffd.File // nil: pages are written
	regions addrset.Set
}

// leastPopulatedBytes is the resident size from which a populator pays for its set-up.
const leastPopulatedBytes = 4 << 20

// alwaysHuge reports whether every fault may get a huge page, which UFFDIO_COPY would prevent.
func alwaysHuge() bool {
	mode, _ := os.ReadFile("/sys/kernel/mm/transparent_hugepage/enabled") // a kernel without it has none
	return strings.Contains(string(mode), "[always]")
}

// startPopulating is called after the first layout. Where it fails, pages are written.
func (s *Shell) startPopulating(ctx context.Context) {
	if alwaysHuge() || s.config.Options.Mode == migrate.ModePostCopy {
		return
	}
	for i := range s.config.Inventory.Processes {
		known := &s.config.Inventory.Processes[i]
		p := processOf(s.builder.processes, known.PID)
		if p == nil || known.Memory.Resident < leastPopulatedBytes {
			continue
		}
		space, err := s.memory.find(pageserver.SpaceID(p.space), nil)
		if err != nil || space.process != p {
			continue
		}
		// All neighbours are registered, or mappings that the kernel has merged would be split for good.
		var regions []image.AddressRange
		for j := range space.room {
			if m := &space.room[j]; m.Plain() && m.Flags&image.FlagHugePage == 0 {
				regions = append(regions, m.AddressRange)
			}
		}
		space.populator.regions = addrset.Union(regions)
		space.populator.file, _ = p.register(ctx, uffd.NoWait, space.populator.regions)
	}
}

// place places all of the pages, or reports that they have to be written.
func (f *populator) place(ranges []pageserver.Range, buf []byte, s *space) (done bool, err error) {
	f.mu.RLock()
	done = f.file != nil
	for i := 0; done && err == nil && i < len(ranges); i++ {
		for r := addressRange(ranges[i]); done && err == nil && r.Start < r.End; {
			m := s.mappingAt(r.Start)
			n := min(r.End, m.End) - r.Start
			if m.Plain() && m.Flags&image.FlagHugePage == 0 {
				n, _ = f.file.Copy(r.Start, buf[:n])
				done = n > 0
			} else {
				err = s.process.write([]pageserver.Range{pageRange(image.AddressRange{Start: r.Start, End: r.Start + n})}, buf[:n])
			}
			r.Start, buf = r.Start+n, buf[n:]
		}
	}
	failed := !done && f.file != nil
	f.mu.RUnlock()
	if failed {
		f.close()
	}
	return done, err
}

func (f *populator) close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.file != nil {
		f.file.Unregister(f.regions) // at once: a child that is being started may hold a copy of the descriptor
		_ = f.file.Close()
		f.file = nil
	}
}

// stopPopulating is called between rounds.
func (m *memory) stopPopulating() {
	m.mu.RLock()
	defer m.mu.RUnlock()
	for _, s := range m.spaces {
		s.populator.close()
	}
}

// adviseHuge gives mappings their MADV_HUGEPAGE before pages are placed in them, so that they get huge pages as on the source.
func (p *process) adviseHuge(ctx context.Context, wanted []image.Mapping) error {
	before := image.Memory{Mappings: p.mappings}
	var ranges []image.AddressRange
	for i := range wanted {
		m := &wanted[i]
		if !m.Plain() || m.Flags&image.FlagHugePage == 0 {
			continue
		}
		if old := before.At(m.Start); old == nil || old.AddressRange != m.AddressRange || old.Flags != m.Flags {
			ranges = append(ranges, m.AddressRange)
		}
	}
	return p.each(ctx, ranges, unix.SYS_MADVISE, unix.MADV_HUGEPAGE)
}
