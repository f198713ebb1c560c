package kind

import (
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
)

// pipeEnds has, by inode, a bit for each access mode with which the tree holds a pipe that has one reader and one writer.
var pipeEnds = PerImage(func() *map[uint64]int { return &map[uint64]int{} })

func isPlainPipeEnd(f *kstate.File) bool { return f.Pipe.Readers == 1 && f.Pipe.Writers == 1 }

// notePipeEnds prepares OwnsPipe from the BPF passes over all processes.
func (d *TreeDump) notePipeEnds(tables [][]kstate.File) {
	ends := *pipeEnds(d)
	for _, table := range tables {
		for i := range table {
			if f := &table[i]; isPlainPipeEnd(f) {
				ends[f.Inode] |= 1 << (f.Flags & unix.O_ACCMODE)
			}
		}
	}
}

// OwnsPipe reports whether o is an end of a pipe that only the stopped tree can use, so that o.Facts.Pipe stays true.
func (d *TreeDump) OwnsPipe(o *OpenFile) bool {
	return o.Facts != nil && isPlainPipeEnd(o.Facts) && (*pipeEnds(d))[o.Facts.Inode] == 1<<unix.O_RDONLY|1<<unix.O_WRONLY &&
		(d.Sharing == nil || len(d.Sharing.FDs[o.Link]) == 0)
}
