package stdio

import (
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// Inherited identifies the pipes, sockets and files that belong to a workload's manager.
type Inherited struct {
	Streams  map[kind.FileID]int    // the value is as image.File.Of
	Provided map[kind.FileID]string // the value is as in image.Workload
}

var dumpedInherited = kind.PerMigration(kind.Zero[Inherited])

// inheritedRestore holds the standard streams that the destination's managers gave their placeholders.
type inheritedRestore struct{ fds map[int][]int }

var restoredInherited = kind.PerRestore(kind.Zero[inheritedRestore])

// ExpectInherited declares the files of the tree's managers.
func ExpectInherited(d *kind.TreeDump, files Inherited) { *dumpedInherited(d) = files }

// UseInherited supplies the destination's streams, by image.File.Of and descriptor number. The caller keeps them.
func UseInherited(r *kind.TreeRestore, fds map[int][]int) { restoredInherited(r).fds = fds }

// MeetInherited reports whether a description is such a file, and then completes f.
func MeetInherited(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) bool {
	if name, ok := dumpedInherited(d).Provided[kind.IDOf(&o.Stat)]; ok {
		f.Kind, f.Path, f.Position = image.FileInherited, name, 0
		return true
	}
	of, ok := dumpedInherited(d).Streams[kind.IDOf(&o.Stat)]
	if !ok {
		return false
	}
	stream := unix.Stdout
	switch {
	case f.Flags&unix.O_ACCMODE == unix.O_RDONLY:
		stream = unix.Stdin
	case o.FD == unix.Stderr:
		stream = unix.Stderr
	}
	f.Kind, f.Path, f.Position, f.Of = image.FileInherited, image.StreamNames[stream], 0, of
	return true
}

// InheritedStream connects a descriptor to the corresponding stream of the destination's manager.
var InheritedStream = kind.File{
	Open: func(r *kind.TreeRestore, f *image.File) (int, error) {
		stream, ok := r.Provided[f.Path]
		if number, fds := slices.Index(image.StreamNames, f.Path), restoredInherited(r).fds[f.Of]; number >= 0 && len(fds) > number {
			stream, ok = fds[number], true
		}
		if !ok {
			return 0, errors.New("the destination's manager does not provide it")
		}
		var st unix.Stat_t
		if err := unix.Fstat(stream, &st); err != nil {
			return 0, err
		}
		if st.Mode&unix.S_IFMT != unix.S_IFIFO {
			fd, err := unix.FcntlInt(uintptr(stream), unix.F_DUPFD_CLOEXEC, 0)
			if st.Mode&unix.S_IFMT == unix.S_IFREG { // it keeps O_APPEND
				return fd, err
			}
			return kind.Flagged(f, fd, err)
		}
		fd, err := unix.Open(kind.DescriptorPath(stream), f.Flags&unix.O_ACCMODE|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
		return kind.Flagged(f, fd, err)
	},
}
