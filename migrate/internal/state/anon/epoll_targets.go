package anon

import (
	"cmp"
	"slices"
	"sort"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// watched finds the file of a registration among the process's descriptors:
// most often it still has the number under which it was registered.
func watched(d *kind.ProcessDump, epoll *kind.OpenFile, number, occurrence int, inode uint64, previous *uint64) (image.Index, error) {
	if likely := fileOf(d, number); likely != image.None {
		if order, err := compareWatched(d.Proc.PID, number, epoll, number, occurrence); err != nil || order == 0 {
			return likely, err
		}
	}
	// Each comparison walks the set. fdinfo lists it by kernel address, so the next file in that order is the best guess.
	if next := groupsOf(d.TreeDump).after(inode, *previous); next != nil {
		if order, err := compareWatched(next.PID, next.FD, epoll, number, occurrence); err != nil || order == 0 {
			*previous = addressOf(next)
			return next.Index, err
		}
	}
	for _, inode := range []uint64{inode, anyInode} { // stat(2) may report another number than fdinfo
		candidates, err := descriptionsWith(d.TreeDump, inode)
		at, found := slices.BinarySearchFunc(candidates, epoll, func(x, _ *kind.OpenFile) int {
			order, failed := compareWatched(x.PID, x.FD, epoll, number, occurrence)
			err = cmp.Or(err, failed)
			return order
		})
		if err != nil {
			return image.None, err
		}
		if found {
			*previous = addressOf(candidates[at])
			return candidates[at].Index, nil
		}
	}
	return image.None, nil
}

const anyInode = 0

// descriptionGroups are the tree's open file descriptions by inode.
type descriptionGroups struct {
	byInode   map[uint64][]*kind.OpenFile
	byAddress map[uint64][]*kind.OpenFile // the same lists in another order, made on demand
	sorted    map[uint64]bool
}

var descriptionGroupsOf = kind.PerImage(kind.Zero[descriptionGroups])

// groupsOf may be called when all processes have been read.
func groupsOf(d *kind.TreeDump) *descriptionGroups {
	g := descriptionGroupsOf(d)
	if g.byInode == nil {
		g.byInode, g.sorted = make(map[uint64][]*kind.OpenFile), make(map[uint64]bool)
		g.byAddress = make(map[uint64][]*kind.OpenFile)
		for _, all := range d.Open {
			for _, o := range all {
				if o.In != nil {
					continue
				}
				g.byInode[anyInode] = append(g.byInode[anyInode], o)
				if o.Stat.Ino != anyInode {
					g.byInode[o.Stat.Ino] = append(g.byInode[o.Stat.Ino], o)
				}
			}
		}
	}
	return g
}

// addressOf is 0 without BPF.
func addressOf(o *kind.OpenFile) uint64 {
	if o.Facts == nil {
		return 0
	}
	return o.Facts.Address
}

// after returns the description of an inode with the next higher kernel address, or nil.
func (g *descriptionGroups) after(inode, address uint64) *kind.OpenFile {
	all, known := g.byAddress[inode]
	if !known {
		all = slices.SortedFunc(slices.Values(g.byInode[inode]), func(a, b *kind.OpenFile) int { return cmp.Compare(addressOf(a), addressOf(b)) })
		g.byAddress[inode] = all
	}
	if at := sort.Search(len(all), func(i int) bool { return addressOf(all[i]) > address }); at < len(all) {
		return all[at]
	}
	return nil
}

// descriptionsWith lists the descriptions that have an inode number, in the order of kcmp(2).
func descriptionsWith(d *kind.TreeDump, inode uint64) (_ []*kind.OpenFile, err error) {
	g := groupsOf(d)
	if !g.sorted[inode] {
		g.sorted[inode] = true
		slices.SortFunc(g.byInode[inode], func(a, b *kind.OpenFile) int {
			order, failed := kind.CompareFiles(a.PID, b.PID, a.FD, b.FD)
			err = cmp.Or(err, failed)
			return [...]int{0, -1, 1}[order]
		})
	}
	return g.byInode[inode], err
}
