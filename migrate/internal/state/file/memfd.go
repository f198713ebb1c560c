package file

import (
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// The description that memfd_create(2) returns does not count as a writer of its file, so the file can be executed while
// that description is open. One that was opened for writing through /proc does count, and execve(2) fails with ETXTBSY.

// originalMemfds records the objects whose original description a restore has given out.
var originalMemfds = kind.PerRestore(func() *map[image.Index]bool { return &map[image.Index]bool{} })

func mayBeOriginal(o *image.Object, f *image.File) bool {
	return o.Kind == image.ObjectMemfd && f.Flags&(unix.O_ACCMODE|unix.O_PATH) == unix.O_RDWR
}

// noteReopened marks a description of a memfd that is known not to be the original one.
func noteReopened(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) error {
	if !mayBeOriginal(&ObjectsOf(d).Objects[f.Object], f) {
		return nil
	}
	fd, err := o.Duplicate()
	if err != nil {
		return err
	}
	f.Reopened = d.Readers.Pending.CountsAsWriter(fd)
	return unix.Close(fd)
}

// openObject returns a description of an object with a position of its own.
func openObject(r *kind.TreeRestore, f *image.File) (int, error) {
	object, given := r.Objects[f.Object].Fd(), *originalMemfds(r)
	if !mayBeOriginal(&r.Image.Objects[f.Object], f) || f.Reopened || given[f.Object] {
		return unix.Open(kind.DescriptorPath(int(object)), f.Flags&^(unix.O_TMPFILE|unix.O_NOFOLLOW)|unix.O_CLOEXEC, 0)
	}
	given[f.Object] = true
	fd, err := unix.FcntlInt(object, unix.F_DUPFD_CLOEXEC, 0)
	return kind.Flagged(f, fd, err)
}
