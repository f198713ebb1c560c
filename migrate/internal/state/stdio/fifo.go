package stdio

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
)

// dumpFIFO notes where a named pipe is. Beside that it is a pipe like others.
func dumpFIFO(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) (err error) {
	f.Path = o.Link
	file.Need(d.TreeDump, o.Link)
	if !file.Reachable(d.TreeDump, o.Link, &o.Stat) {
		d.Block(migrate.CodeFileGone, "make the program close it, or move the file back to its path", "%v: %s was removed, renamed, replaced or is hidden by a mount", o, o.Link)
	}
	f.Identity, err = file.Identity(d.TreeDump, o.Path(), o.Link, &o.Stat, false, false)
	return err
}

// checkNextReader reports content that no reader of the tree gets, but who opens the pipe next.
func checkNextReader(d *kind.ProcessDump, o *kind.OpenFile, fd int) error {
	if alone, err := tells(fd, unix.POLLERR); err != nil || !alone {
		return err
	}
	held, err := unix.IoctlGetInt(fd, unix.TIOCINQ)
	if held > 0 {
		d.Block(migrate.CodeDescriptor, "drain the pipe, or stop the writer", "%v (named pipe %s) holds %d unread bytes and has no reader", o, o.Link, held)
	}
	return err
}

// tells reports whether a descriptor tells of something: one end of a pipe that the other one has gone, a reader by
// POLLHUP, a writer by POLLERR.
func tells(fd int, event int16) (bool, error) {
	for {
		poll := []unix.PollFd{{Fd: int32(fd), Events: event}}
		if _, err := unix.Poll(poll, 0); !errors.Is(err, unix.EINTR) {
			return poll[0].Revents&event != 0, err
		}
	}
}

func CheckFIFO(c *kind.Check, f *image.File) {
	file.CheckIdentity(c, f)
	checkUnused(c, f.Path)
}

// checkUnused reports a named pipe that a process here has open: it would get what is meant for
// the one that comes.
func checkUnused(c *kind.Check, path string) {
	pids, err := procfs.All()
	if err != nil || c.Frozen { // to look at all takes its time
		return
	}
	for _, pid := range pids {
		links, _ := procfs.Process{PID: pid}.FDLinks() // who has exited has none
		for _, l := range links {
			if l.Target == path {
				c.Block(migrate.CodeOutsideEnd, "close it in the other process", "process %d on the destination has the named pipe %s open", pid, path)
				return
			}
		}
	}
}

// fifo opens a named pipe for reading, and for writing only if who reads it is to know that
// somebody was there.
func fifo(r *kind.TreeRestore, f *image.File, p *image.Pipe) (ends [2]int, err error) {
	if ends[0], err = file.OpenNamed(r, f, unix.O_RDONLY|unix.O_NONBLOCK); err != nil {
		return ends, err
	}
	ends[1] = ends[0]
	if p.Left || len(p.Content) > 0 {
		if ends[1], err = file.OpenNamed(r, f, unix.O_WRONLY|unix.O_NONBLOCK); err != nil {
			return ends, errors.Join(err, unix.Close(ends[0]))
		}
	}
	restoredPipes(r).pipes[f.Pipe] = ends
	if inPackets(r, f.Pipe) {
		if err := kind.SetStatusFlags(ends[1], unix.O_NONBLOCK|unix.O_DIRECT); err != nil {
			return ends, err
		}
	}
	same, err := samePipe(r, ends[0], f.Identity)
	if err != nil || same {
		return ends, err
	}
	return ends, fillPipe(ends[1], p)
}

// samePipe reports whether a named pipe is the very one of the source, content and all: hosts that
// share a kernel, as those of a lab do, may see the same.
func samePipe(r *kind.TreeRestore, fd int, theirs *image.Identity) (bool, error) {
	boot, err := kind.BootID()
	if err != nil {
		return false, err
	}
	var st unix.Stat_t
	err = unix.Fstat(fd, &st)
	return boot == r.Image.Host.BootID && st.Dev == theirs.Device && st.Ino == theirs.Inode, err
}
