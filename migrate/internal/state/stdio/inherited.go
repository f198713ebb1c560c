package stdio

import (
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// inheritedDump identifies the pipes, sockets and files that belong to a workload's manager.
type inheritedDump struct{ ids []kind.FileID }

var dumpedInherited = kind.PerMigration(kind.Zero[inheritedDump])

// inheritedRestore holds the standard streams that the destination's manager gave its placeholder.
type inheritedRestore struct{ fds []int }

var restoredInherited = kind.PerRestore(kind.Zero[inheritedRestore])

// ExpectInherited declares files as standard streams of the tree's manager.
func ExpectInherited(d *kind.TreeDump, ids []kind.FileID) { dumpedInherited(d).ids = ids }

// UseInherited supplies the destination's streams by descriptor number. The caller keeps them.
func UseInherited(r *kind.TreeRestore, fds []int) { restoredInherited(r).fds = fds }

// MeetInherited reports whether a description is such a stream, and then completes f.
func MeetInherited(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) bool {
	if !slices.Contains(dumpedInherited(d).ids, kind.IDOf(&o.Stat)) {
		return false
	}
	stream := unix.Stdout
	switch {
	case f.Flags&unix.O_ACCMODE == unix.O_RDONLY:
		stream = unix.Stdin
	case o.FD == unix.Stderr:
		stream = unix.Stderr
	}
	f.Kind, f.Path, f.Position = image.FileInherited, image.StreamNames[stream], 0
	return true
}

// InheritedStream connects a descriptor to the corresponding stream of the destination's manager.
var InheritedStream = kind.File{
	Open: func(r *kind.TreeRestore, f *image.File) (int, error) {
		fds := restoredInherited(r).fds
		if len(fds) == 0 {
			return 0, errors.New("the process has no manager on the destination")
		}
		stream := fds[slices.Index(image.StreamNames, f.Path)]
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
