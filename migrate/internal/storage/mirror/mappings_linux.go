package mirror

import (
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/extent"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/writetrack"
)

// mappings is what a Sender knows about shared mappings of files that were opened for writing.
// Nothing is ever removed: a child may have inherited a mapping that its parent has dropped.
type mappings struct {
	// volatile ranges are mapped where no dirty tracker follows the stores.
	volatile map[writetrack.Key]extent.Set
	// addresses are those of the mappings made since tracking began, in any process.
	addresses map[writetrack.Key]extent.Set
	// older are the files that the tree had mapped before.
	older map[inode]*olderMapping
}

type olderMapping struct {
	addresses extent.Set
	writable  bool // PROT_WRITE
	altered   bool // see writetrack.Changes.Altered
}

func newMappings() mappings {
	return mappings{make(map[writetrack.Key]extent.Set), make(map[writetrack.Key]extent.Set), make(map[inode]*olderMapping)}
}

// Volatile has ranges of a file compared in every round, because some process
// whose stores are not tracked has them mapped.
func (s *Sender) Volatile(key writetrack.Key, ranges extent.Set) {
	if len(ranges) > 0 {
		s.volatile[key] = extent.Union(s.volatile[key], ranges)
	}
}

// NoteMappings records the mappings that a process made before tracking began. It is
// called for each process of the tree, while all are stopped, before the first round. idle reports
// whether the io_uring instance with an inode has no request that the tracker has missed.
func (s *Sender) NoteMappings(pid int, idle func(ring uint64) bool) error {
	p := procfs.Process{PID: pid}
	vmas, err := p.Maps()
	if err != nil {
		return err
	}
	for _, v := range vmas {
		if v.Name == "anon_inode:[io_uring]" && !idle(v.Inode) {
			s.untraced = true
		}
		if !v.Shared || v.Inode == 0 {
			continue
		}
		var link, file unix.Stat_t // the mode of the link is the access mode of the file
		path := p.Path(fmt.Sprintf("map_files/%x-%x", v.Start, v.End))
		if err = unix.Lstat(path, &link); err == nil && link.Mode&unix.S_IWUSR == 0 {
			continue
		}
		if err == nil {
			err = unix.Stat(path, &file)
		}
		if err != nil {
			return fmt.Errorf("identifying %s, which process %d has mapped: %w", v.Name, pid, err)
		}
		id := inode{file.Dev, file.Ino}
		if s.older[id] == nil {
			s.older[id] = new(olderMapping)
		}
		m := s.older[id]
		m.addresses, m.writable = extent.Union(m.addresses, extent.Of(v.Start, v.End)), m.writable || v.Prot&unix.PROT_WRITE != 0
	}
	return nil
}

// noteMappingCalls ignores which process an address belongs to. A coincidence only costs a comparison.
func (s *Sender) noteMappingCalls(changes *writetrack.Changes) {
	for key, c := range changes.Files {
		if at := c.Addresses.Set(); len(at) > 0 {
			s.Volatile(key, c.Mapped.Set())
			s.addresses[key] = extent.Union(s.addresses[key], at)
		}
	}
	altered := changes.Altered.Set()
	if len(altered) == 0 {
		return
	}
	for key, at := range s.addresses {
		if overlap(at, altered) {
			s.volatile[key] = everything
		}
	}
	for _, m := range s.older {
		m.altered = m.altered || overlap(m.addresses, altered)
	}
}

// overlap is fast if the first set is small.
func overlap(small, large extent.Set) bool {
	return slices.ContainsFunc(small, func(r extent.Range) bool {
		_, found := slices.BinarySearchFunc(large, r, func(other, r extent.Range) int {
			switch {
			case other.End <= r.Start:
				return -1
			case other.Start >= r.End:
				return 1
			}
			return 0
		})
		return found
	})
}

// suspectMapped adds the stores that OpenFile.Stores may lack.
func (s *Sender) suspectMapped() {
	for key, ranges := range s.volatile {
		for _, n := range s.keys[key] {
			s.explain(n, ranges)
		}
	}
	for id, m := range s.older {
		n := s.inodes[id]
		if n == nil {
			continue
		}
		// io_uring writes to registered buffers without the page tables showing it.
		if followed := n.open != nil && n.open.Mapped; m.altered || m.writable && !followed || s.untraced || s.config.Writes == nil {
			s.suspect(n, everything)
		}
	}
}
