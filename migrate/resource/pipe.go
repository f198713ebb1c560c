package resource

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// pipeEnd: one end of a pipe(2), or of a named one (fifo(7)). Both ends are made together; one
// that nobody holds is closed when everything is in place.
var pipeEnd = fileKind{
	dump: func(d *ProcessDump, o *openFile, f *image.File) error {
		if !strings.HasPrefix(o.link, "pipe:[") && o.st.Nlink > 0 { // one that was removed is a pipe like others
			if err := d.dumpFIFO(o, f); err != nil {
				return err
			}
		}
		if index, ok := d.pipes[idOf(&o.st)]; ok {
			f.Pipe = index
		} else {
			f.Pipe = len(d.image.Pipes)
			d.pipes[idOf(&o.st)] = f.Pipe
			relay, err := d.meetPipe(o, f)
			if err != nil {
				return err
			}
			d.image.Pipes = append(d.image.Pipes, image.Pipe{Relay: relay, UID: o.st.Uid, GID: o.st.Gid, Mode: o.st.Mode & 0o777})
		}
		fd, err := o.borrow()
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		p := &d.image.Pipes[f.Pipe]
		if p.Bytes, err = unix.FcntlInt(uintptr(fd), unix.F_GETPIPE_SZ, 0); err != nil {
			return fmt.Errorf("reading its capacity: %w", err)
		}
		if p.Bytes > mostPipe() {
			d.Degrade(d.AllowDegraded, migrate.CodePrivilege, "raise fs.pipe-max-size on the source, or give its agent CAP_SYS_RESOURCE",
				"%v is a pipe of %d bytes, but the source agent can copy at most %d", o, p.Bytes, mostPipe())
		}
		if err := d.meetPipeEnd(o, f, fd); err != nil {
			return err
		}
		if f.Flags&unix.O_ACCMODE == unix.O_WRONLY {
			switch {
			case f.Path != "":
				return d.checkNextReader(o, fd)
			case p.Relay != nil && p.Content == nil && !d.Inspect:
				p.Content, err = relayedContent(fd, p.Bytes)
			}
			return err
		}
		left, err := tells(fd, unix.POLLHUP)
		if err != nil {
			return err
		}
		p.Left = p.Left || left
		if p.Content != nil || d.Inspect {
			return nil
		}
		p.Content, err = pipeContent(fd, p.Bytes)
		return err
	},
	check: func(c *Check, f *image.File) {
		if f.Path != "" {
			c.checkFIFO(f)
		}
		if p := &c.Image.Pipes[f.Pipe]; p.Bytes > mostPipe() {
			c.Degrade(c.AllowDegraded, migrate.CodePrivilege, "raise fs.pipe-max-size on the destination, or give its agent CAP_SYS_RESOURCE",
				"a pipe of %d bytes would shrink to the destination's limit of %d, and its content must fit", p.Bytes, mostPipe())
		}
	},
	open: func(r *TreeRestore, f *image.File) (int, error) {
		ends, err := r.pipe(f)
		if err != nil {
			return 0, err
		}
		access := f.Flags & unix.O_ACCMODE
		which := 0
		if access == unix.O_WRONLY {
			which = 1
		}
		end := ends[which]
		if used := (pipeUse{f.Pipe, which}); f.Path == "" && access != unix.O_RDWR && !r.pipesUsed[used] {
			r.pipesUsed[used] = true
			fd, err := unix.FcntlInt(uintptr(end), unix.F_DUPFD_CLOEXEC, 0)
			return flagged(f, fd, err)
		}
		// Another description. Packet mode (O_DIRECT) can be set but not asked for at opening, and
		// who opens the only end of a named pipe would wait for another one.
		limit := r.Rights
		if fs := new(unix.Statfs_t); unix.Fstatfs(ends[0], fs) == nil && fs.Type == unix.PIPEFS_MAGIC {
			limit = nil // without a name it is the tree's alone, whoever has made it
		}
		fd, err := limit.Open(descriptorPath(ends[0]), f.Flags&^unix.O_DIRECT|unix.O_NONBLOCK|unix.O_CLOEXEC)
		return flagged(f, fd, err)
	},
}

// pipeUse is one end of a pipe.
type pipeUse struct {
	pipe image.Index
	end  int
}

// mostPipe is the largest pipe that this process may make (pipe(7)).
func mostPipe() int {
	if ownCapabilities()&(1<<unix.CAP_SYS_RESOURCE) != 0 {
		return math.MaxInt
	}
	text, err := os.ReadFile("/proc/sys/fs/pipe-max-size")
	if err != nil {
		return math.MaxInt
	}
	most, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		return math.MaxInt
	}
	return most
}

// pipeContent reads what is in a pipe and leaves it there: tee(2) makes
// references in another pipe, which is then read.
func pipeContent(fd, capacity int) ([][]byte, error) {
	return copyOfPipe(fd, min(capacity, mostPipe()))
}

// copyOfPipe is pipeContent by way of a pipe of this size.
func copyOfPipe(fd, size int) ([][]byte, error) {
	var copied [2]int
	if err := unix.Pipe2(copied[:], unix.O_CLOEXEC|unix.O_NONBLOCK); err != nil {
		return nil, err
	}
	defer unix.Close(copied[0])
	defer unix.Close(copied[1])
	if _, err := unix.FcntlInt(uintptr(copied[1]), unix.F_SETPIPE_SZ, size); err != nil {
		return nil, fmt.Errorf("creating a pipe of %d bytes: %w", size, err)
	}
	n, err := unix.Tee(fd, copied[1], math.MaxInt32, unix.SPLICE_F_NONBLOCK)
	if errors.Is(err, unix.EAGAIN) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("copying the pipe's content: %w", err)
	}
	// Pieces take pages, of which the copy may have fewer.
	if held, err := unix.IoctlGetInt(fd, unix.TIOCINQ); err != nil || int64(held) != n {
		return nil, errors.Join(err, fmt.Errorf("only %d of %d buffered bytes fit in a pipe of %d bytes: raise fs.pipe-max-size, or give the agent CAP_SYS_RESOURCE", n, held, size))
	}
	var content [][]byte
	for {
		buf := make([]byte, size)
		n, err := unix.Read(copied[0], buf)
		if errors.Is(err, unix.EAGAIN) {
			return content, nil
		}
		if err != nil {
			return nil, fmt.Errorf("reading the pipe's content: %w", err)
		}
		content = append(content, buf[:n:n])
	}
}

// inPackets reports whether a pipe is written packet by packet: another write
// must not be joined with what is in it.
func (r *TreeRestore) inPackets(index image.Index) bool {
	return slices.ContainsFunc(r.Image.Files, func(f image.File) bool {
		return f.Kind == image.FilePipe && f.Pipe == index && f.Flags&unix.O_DIRECT != 0
	})
}

// pipe makes the pipe that a description is of, with its content, once.
func (r *TreeRestore) pipe(f *image.File) ([2]int, error) {
	index := f.Pipe
	if ends, ok := r.pipes[index]; ok {
		return ends, nil
	}
	p := &r.Image.Pipes[index]
	if f.Path != "" {
		return r.fifo(f, p)
	}
	var ends [2]int
	flags := unix.O_CLOEXEC | unix.O_NONBLOCK
	if len(p.Content) > 1 || len(p.Content) == 1 && len(p.Content[0]) <= image.PageSize && r.inPackets(index) {
		flags |= unix.O_DIRECT // packet by packet
	}
	if err := unix.Pipe2(ends[:], flags); err != nil {
		return ends, err
	}
	r.pipes[index] = ends
	if err := errors.Join(unix.Fchown(ends[0], int(p.UID), int(p.GID)), unix.Fchmod(ends[0], cmp.Or(p.Mode, 0o600))); err != nil {
		return ends, fmt.Errorf("changing the owner of a pipe to user %d: %w", p.UID, err)
	}
	if err := fillPipe(ends[1], p); err != nil || p.Relay == nil {
		return ends, err
	}
	return ends, r.enterRelay(p.Relay, ends)
}

// fillPipe gives a pipe its size and its content.
func fillPipe(end int, p *image.Pipe) error {
	// Less than it had has been accepted at preflight.
	if _, err := unix.FcntlInt(uintptr(end), unix.F_SETPIPE_SZ, min(p.Bytes, mostPipe())); err != nil {
		return fmt.Errorf("creating a pipe of %d bytes: %w", p.Bytes, err)
	}
	for _, piece := range p.Content {
		if n, err := unix.Write(end, piece); err != nil || n != len(piece) {
			return errors.Join(err, fmt.Errorf("refilling a pipe of %d bytes: wrote %d of %d bytes", p.Bytes, n, len(piece)))
		}
	}
	return nil
}
