package stdio

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// PipeEnd handles one end of a pipe(2), or of a named one (fifo(7)). Both ends are made together; one
// that nobody holds is closed when everything is in place.
var PipeEnd = kind.File{
	Dump: func(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) error {
		if !strings.HasPrefix(o.Link, "pipe:[") && o.Stat.Nlink > 0 { // one that was removed is a pipe like others
			if err := dumpFIFO(d, o, f); err != nil {
				return err
			}
		}
		if index, ok := dumpedPipes(d).pipes[kind.IDOf(&o.Stat)]; ok {
			f.Pipe = index
		} else {
			f.Pipe = len(d.Image.Pipes)
			dumpedPipes(d).pipes[kind.IDOf(&o.Stat)] = f.Pipe
			relay, err := meetPipe(d, o, f)
			if err != nil {
				return err
			}
			d.Image.Pipes = append(d.Image.Pipes, image.Pipe{Relay: relay, UID: o.Stat.Uid, GID: o.Stat.Gid, Mode: o.Stat.Mode & 0o777})
		}
		if dumpOwnPipe(d, o, f) {
			return nil
		}
		fd, err := o.Duplicate()
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		p := &d.Image.Pipes[f.Pipe]
		if p.Bytes, err = unix.FcntlInt(uintptr(fd), unix.F_GETPIPE_SZ, 0); err != nil {
			return fmt.Errorf("reading its capacity: %w", err)
		}
		if exceedsLimit(p.Bytes) {
			d.BlockUnless(d.Consent, migrate.CodePrivilege, "raise fs.pipe-max-size on the source, or give its agent CAP_SYS_RESOURCE",
				"%v is a pipe of %d bytes, but the source agent can copy at most %d", o, p.Bytes, mostPipe())
		}
		if err := meetPipeEnd(d, o, f, fd); err != nil {
			return err
		}
		if f.Flags&unix.O_ACCMODE == unix.O_WRONLY {
			switch {
			case f.Path != "":
				return checkNextReader(d, o, fd)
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
		p.Content, err = copierOf(d).content(fd, p.Bytes)
		return err
	},
	Check: func(c *kind.Check, f *image.File) {
		if f.Path != "" {
			CheckFIFO(c, f)
		}
		if p := &c.Image.Pipes[f.Pipe]; exceedsLimit(p.Bytes) {
			c.BlockUnless(c.Consent, migrate.CodePrivilege, "raise fs.pipe-max-size on the destination, or give its agent CAP_SYS_RESOURCE",
				"a pipe of %d bytes would shrink to the destination's limit of %d, and its content must fit", p.Bytes, mostPipe())
		}
	},
	Open: func(r *kind.TreeRestore, f *image.File) (int, error) {
		ends, err := pipe(r, f)
		if err != nil {
			return 0, err
		}
		access := f.Flags & unix.O_ACCMODE
		which := 0
		if access == unix.O_WRONLY {
			which = 1
		}
		end := ends[which]
		if used := (pipeUse{f.Pipe, which}); f.Path == "" && access != unix.O_RDWR && !restoredPipes(r).pipesUsed[used] {
			restoredPipes(r).pipesUsed[used] = true
			fd, err := unix.FcntlInt(uintptr(end), unix.F_DUPFD_CLOEXEC, 0)
			return kind.Flagged(f, fd, err)
		}
		// Another description. Packet mode (O_DIRECT) can be set but not asked for at opening, and
		// who opens the only end of a named pipe would wait for another one.
		limit := r.Rights
		if fs := new(unix.Statfs_t); unix.Fstatfs(ends[0], fs) == nil && fs.Type == unix.PIPEFS_MAGIC {
			limit = nil // without a name it is the tree's alone, whoever has made it
		}
		fd, err := limit.Open(kind.DescriptorPath(ends[0]), f.Flags&^unix.O_DIRECT|unix.O_NONBLOCK|unix.O_CLOEXEC)
		return kind.Flagged(f, fd, err)
	},
}

// pipeUse is one end of a pipe.
type pipeUse struct {
	pipe image.Index
	end  int
}

// pipeDump collects the pipes of an image.
type pipeDump struct {
	pipes      map[kind.FileID]image.Index // by inode
	pipesFound []*pipeFound                // nil: a FIFO
	unread     []image.Index               // for ReadPipes
	leaves     bool                        // a stream will be relayed from this host
}

var dumpedPipes = kind.PerImage(func() *pipeDump {
	return &pipeDump{pipes: make(map[kind.FileID]image.Index)}
})

// pipeRestore holds pipes until the skeletons have them.
type pipeRestore struct {
	pipes     map[image.Index][2]int // by inode
	pipesUsed map[pipeUse]bool       // ends of which a description was given out
	packets   map[image.Index]bool   // see inPackets
}

var restoredPipes = kind.PerRestore(func() *pipeRestore {
	return &pipeRestore{pipes: make(map[image.Index][2]int), pipesUsed: make(map[pipeUse]bool)}
})

// Release implements [kind.Releaser].
func (s *pipeRestore) Release() (fds []int) {
	for _, ends := range kind.Drain(s.pipes) {
		fds = append(fds, ends[0])
		if ends[1] != ends[0] { // a FIFO may have one descriptor
			fds = append(fds, ends[1])
		}
	}
	return fds
}

// defaultPipeBytes is the capacity of a new pipe.
const defaultPipeBytes = 16 * image.PageSize

// exceedsLimit reports a capacity that this process cannot give a pipe. Usual ones need no read of the limit.
func exceedsLimit(bytes int) bool { return bytes > grantedBytes(bytes) }

// grantedBytes is as much of a capacity as this process can give a pipe.
func grantedBytes(bytes int) int {
	if bytes <= defaultPipeBytes && defaultPipeFits() {
		return bytes
	}
	return min(bytes, mostPipe())
}

var defaultPipeFits = sync.OnceValue(func() bool { return mostPipe() >= defaultPipeBytes })

// mostPipe is the largest pipe that this process may make (pipe(7)).
func mostPipe() int {
	if kind.OwnCapabilities()&(1<<unix.CAP_SYS_RESOURCE) != 0 {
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
	return copyOfPipe(fd, grantedBytes(capacity))
}

// copyOfPipe is pipeContent by way of a pipe of this size.
func copyOfPipe(fd, size int) ([][]byte, error) {
	var c copier
	defer c.Close()
	return c.copy(fd, size)
}

// A copier is the pipe through which others are read. It is empty between two copies.
type copier struct {
	ends  [2]int
	bytes int // its capacity; 0: it is not open
}

var copierOf = kind.PerMigration(kind.Zero[copier])

// Close closes the pipe.
func (c *copier) Close() error {
	if c.bytes == 0 {
		return nil
	}
	c.bytes = 0
	return errors.Join(unix.Close(c.ends[0]), unix.Close(c.ends[1]))
}

// content is pipeContent for one of many pipes.
func (c *copier) content(fd, capacity int) ([][]byte, error) {
	content, err := c.copy(fd, grantedBytes(capacity))
	if err != nil {
		err = errors.Join(err, c.Close()) // it may not be empty
	}
	return content, err
}

func (c *copier) copy(fd, size int) ([][]byte, error) {
	if c.bytes == 0 {
		if err := unix.Pipe2(c.ends[:], unix.O_CLOEXEC|unix.O_NONBLOCK); err != nil {
			return nil, err
		}
		c.bytes = -1
	}
	if c.bytes != size {
		if _, err := unix.FcntlInt(uintptr(c.ends[1]), unix.F_SETPIPE_SZ, size); err != nil {
			return nil, fmt.Errorf("creating a pipe of %d bytes: %w", size, err)
		}
		c.bytes = size
	}
	n, err := unix.Tee(fd, c.ends[1], math.MaxInt32, unix.SPLICE_F_NONBLOCK)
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
	for rest := make([]byte, n); len(rest) > 0; {
		n, err := unix.Read(c.ends[0], rest)
		if err != nil {
			return nil, fmt.Errorf("reading the pipe's content: %w", err)
		}
		content, rest = append(content, rest[:n:n]), rest[n:]
	}
	return content, nil
}

// inPackets reports whether a pipe is written packet by packet: another write
// must not be joined with what is in it.
func inPackets(r *kind.TreeRestore, index image.Index) bool {
	s := restoredPipes(r)
	if s.packets == nil {
		s.packets = make(map[image.Index]bool)
		for i := range r.Image.Files {
			if f := &r.Image.Files[i]; f.Kind == image.FilePipe && f.Flags&unix.O_DIRECT != 0 {
				s.packets[f.Pipe] = true
			}
		}
	}
	return s.packets[index]
}

// pipe makes the pipe that a description is of, with its content, once.
func pipe(r *kind.TreeRestore, f *image.File) ([2]int, error) {
	index := f.Pipe
	if ends, ok := restoredPipes(r).pipes[index]; ok {
		return ends, nil
	}
	p := &r.Image.Pipes[index]
	if f.Path != "" {
		return fifo(r, f, p)
	}
	var ends [2]int
	flags := unix.O_CLOEXEC | unix.O_NONBLOCK
	if len(p.Content) > 1 || len(p.Content) == 1 && len(p.Content[0]) <= image.PageSize && inPackets(r, index) {
		flags |= unix.O_DIRECT // packet by packet
	}
	if err := unix.Pipe2(ends[:], flags); err != nil {
		return ends, err
	}
	restoredPipes(r).pipes[index] = ends
	if err := ownPipe(ends[0], p); err != nil {
		return ends, err
	}
	if err := fillPipe(ends[1], p); err != nil || p.Relay == nil {
		return ends, err
	}
	return ends, enterRelay(r, p.Relay, ends)
}

func ownPipe(end int, p *image.Pipe) error {
	if err := errors.Join(unix.Fchown(end, int(p.UID), int(p.GID)), unix.Fchmod(end, cmp.Or(p.Mode, 0o600))); err != nil {
		return fmt.Errorf("changing the owner of a pipe to user %d: %w", p.UID, err)
	}
	return nil
}

// fillPipe gives a pipe its size and its content.
func fillPipe(end int, p *image.Pipe) error {
	// Less than it had has been accepted at preflight.
	if _, err := unix.FcntlInt(uintptr(end), unix.F_SETPIPE_SZ, grantedBytes(p.Bytes)); err != nil {
		return fmt.Errorf("creating a pipe of %d bytes: %w", p.Bytes, err)
	}
	return writeContent(end, p)
}

func writeContent(end int, p *image.Pipe) error {
	for _, piece := range p.Content {
		if n, err := unix.Write(end, piece); err != nil || n != len(piece) {
			return errors.Join(err, fmt.Errorf("refilling a pipe of %d bytes: wrote %d of %d bytes", p.Bytes, n, len(piece)))
		}
	}
	return nil
}
