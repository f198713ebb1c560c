package resource

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/hostnet"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// An image for a file (image.Checkpoint) is of a tree that goes on by itself. The peers of its TCP
// connections go on with it, so a copy has none of these: it finds them reset. And when the copy is made
// the files that it has open may have changed.

// cutConnections leaves out what the connections with others consist of. They are not even halted for the image.
func (d *TreeDump) cutConnections() error {
	if HasAhead(d.image) && !d.Inspect { // who has sent it is in the image, and it is not
		return fmt.Errorf("%w: a unix connection within the process tree has queued data but is not accepted yet", ErrTryAgain)
	}
	inside := make(map[forward.Flow]bool)
	eachConnection(d.image, func(h heldFile) { inside[hostnet.FlowOf(h.TCP)] = true })
	for _, h := range heldFiles(d.image, isConnection) {
		if s := h.TCP; !s.State.Connected() || !inside[hostnet.Reversed(hostnet.FlowOf(s))] {
			h.Cut = &image.Cut{Local: s.Local, Remote: s.Remote}
			h.TCP = resetOf(s)
		}
	}
	return nil
}

// resetOf is what is left of a socket when its connection was reset.
func resetOf(s *tcprepair.Socket) *tcprepair.Socket {
	return atLoopback(tcprepair.Socket{
		State: tcprepair.Closed, IPv6: s.IPv6, Local: s.Local, UID: s.UID, GID: s.GID,
		Ended: true, Failed: true, Buffers: s.Buffers, Filter: s.Filter, Options: slices.Concat(s.Options, s.Own),
	})
}

// warnCut tells of them.
func (d *TreeDump) warnCut(m *image.Image) {
	if n := len(m.Cuts()); n > 0 {
		d.Warn(migrate.CodeConnections, "no action needed", "%d external TCP connections are not saved in the checkpoint; a restored process will find them reset", n)
	}
}

// checkUnchanged compares a file with what it was at the time of a checkpoint. The process that had it open has gone
// on since, and so has everybody else.
func (c *Check) checkUnchanged(f *image.File) {
	fd, st, err := c.look(f)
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
		c.checkWritten(f, &st, untouched)
		return
	}
	here := c.Source.BootID == c.Host.BootID && st.Dev == id.Device && st.Ino == id.Inode
	if untouched && (here || len(id.Digest) == 0) {
		return
	}
	var digest []byte
	if st.Size == id.Bytes && len(id.Digest) > 0 {
		digest, err = c.Digests.of(c.Ctx, descriptorPath(fd), &st)
	}
	if err != nil || len(digest) == 0 || string(digest) != string(id.Digest) {
		c.Block(migrate.CodeFileDiffers, "restore the version from the time of the checkpoint", "the content of %s has changed since the checkpoint", f.Path)
	}
}

// checkWritten does that for a file that the process writes. What others have added to a log does not matter to who only
// adds to it.
func (c *Check) checkWritten(f *image.File, st *unix.Stat_t, untouched bool) {
	adds := f.Flags&unix.O_APPEND != 0 && f.Flags&unix.O_ACCMODE == unix.O_WRONLY && !f.Identity.Mapped
	switch {
	case untouched:
	case adds && st.Size >= f.Identity.Bytes:
		c.Warn(migrate.CodeFileDiffers, "no action needed", "%s has grown by %d bytes since the checkpoint; the process will append after them", f.Path, st.Size-f.Identity.Bytes)
	default:
		c.Degrade(c.AllowDegraded, migrate.CodeFileDiffers, "restore the version from the time of the checkpoint", "%s is open for writing and may have changed since the checkpoint", f.Path)
	}
}
