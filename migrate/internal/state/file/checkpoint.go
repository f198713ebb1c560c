package file

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// checkUnchanged compares a file with what it was at the time of a checkpoint. The process that had it open has gone
// on since, and so has everybody else.
func checkUnchanged(c *kind.Check, f *image.File) {
	fd, st, err := look(c, f)
	if err == nil {
		defer unix.Close(fd)
	}
	switch {
	case errors.Is(err, os.ErrNotExist), errors.Is(err, unix.ENOTDIR):
		c.Block(migrate.CodeFileMissing, "restore the file, or install it on the destination", "%s", f.Path)
		return
	case err != nil:
		c.Block(migrate.CodeFileMissing, "make it accessible to the destination agent", "%s: %v", f.Path, err)
		return
	}
	id := f.Identity
	if id.Mode&unix.S_IFMT != st.Mode&unix.S_IFMT {
		c.Block(migrate.CodeFileDiffers, "restore the original file", "the file type of %s has changed since the checkpoint", f.Path)
		return
	}
	if id.Mode&unix.S_IFMT != unix.S_IFREG {
		return
	}
	untouched := st.Size == id.Bytes && st.Mtim.Nano() == id.MTime
	if id.Written {
		checkWritten(c, f, &st, untouched)
		return
	}
	here := c.Source.BootID == c.Host.BootID && st.Dev == id.Device && st.Ino == id.Inode
	if untouched && (here || len(id.Digest) == 0) {
		return
	}
	var digest []byte
	if st.Size == id.Bytes && len(id.Digest) > 0 {
		digest, err = c.Digests.Of(c.Ctx, kind.DescriptorPath(fd), &st)
	}
	if err != nil || len(digest) == 0 || string(digest) != string(id.Digest) {
		c.Block(migrate.CodeFileDiffers, "restore the version from the time of the checkpoint", "the content of %s has changed since the checkpoint", f.Path)
	}
}

// checkWritten does that for a file that the process writes. What others have added to a log does not matter to who only
// adds to it.
func checkWritten(c *kind.Check, f *image.File, st *unix.Stat_t, untouched bool) {
	adds := f.Flags&unix.O_APPEND != 0 && f.Flags&unix.O_ACCMODE == unix.O_WRONLY && !f.Identity.Mapped
	switch {
	case untouched:
	case adds && st.Size >= f.Identity.Bytes:
		c.Warn(migrate.CodeFileDiffers, "no action needed", "%s has grown by %d bytes since the checkpoint; the process will append after them", f.Path, st.Size-f.Identity.Bytes)
	default:
		c.BlockUnless(c.Consent, migrate.CodeFileDiffers, "restore the version from the time of the checkpoint", "%s is open for writing and may have changed since the checkpoint", f.Path)
	}
}
