package resource

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// A pipe of which somebody outside of the tree has an end stays where that is. What becomes of the tree's end
// the user says (migrate.Stdio), if it is a standard stream of one of its processes:
//
//	relay    the tree has another pipe there, and agents carry what flows from the one to the other
//	detach   what it writes goes to a log there, and there is nothing to read
//	refuse   it does not move, as with pipes that are no standard streams

// Relays are those who carry it (package agent/relay).
type Relays interface {
	// Here is how a stream that is at home on this host is found by others.
	Here() image.Relay
	// Holds reports a process that only keeps pipes open for them.
	Holds(pid int) bool
	// To is the stream that has the other end of a pipe, to another host; nil: none.
	To(pipe uint64) *image.Relay
	// Suspend has it stand still until a migration is decided, and says how the next host goes on with it.
	Suspend(migration string, pipe uint64) (*image.Relay, error)
	// Leave prepares one that is to begin with what a process has as fd, if a migration takes that process away.
	Leave(migration string, pid, fd int, input bool) (*image.Relay, error)
	// SuspendLife and LeaveLife do that for signals to a process, and what its end is told to: an empty process will stand in
	// for it.
	SuspendLife(migration string, pid int) (*image.Relay, error)
	LeaveLife(migration string, pid int) (*image.Relay, error)
	// LifeOf is what SuspendLife would return, as far as others may know it.
	LifeOf(pid int) *image.Relay
	// Abort undoes all that.
	Abort(migration string)
}

// Streams is what to do about standard streams; the zero value refuses.
type Streams struct {
	Migration string
	Stdio     migrate.Stdio
	Relays    Relays // nil: nobody can relay
}

// letsGo reports whether the tree may go on without terminals and logs of others.
func (s *Streams) letsGo() bool {
	return s.Stdio == migrate.StdioDetach || s.Stdio == migrate.StdioRelay && s.Relays != nil
}

// hint is what to do if it may not.
func (s *Streams) hint() string {
	if s.Stdio == migrate.StdioRefuse && s.Relays != nil {
		return "use --stdio relay to relay input and output, or --stdio detach to write output to a log file"
	}
	return "use --stdio detach to write output to a log file instead"
}

// A pipeFound is a pipe of the image being taken.
type pipeFound struct {
	reads, writes *openFile // who in the tree does; nil: nobody
	packets       bool      // it is written packet by packet
	// alive: if the tree has one end alone, somebody has the other one.
	alive   bool
	others  []holder // outside of the tree, as far as they can be seen
	settled bool     // it is known what becomes of it
}

// meetPipe notes a pipe that was not met before, and has what relays it stand still, so that it can be read.
func (d *ProcessDump) meetPipe(o *openFile, f *image.File) (relay *image.Relay, err error) {
	if f.Path != "" { // a named one
		d.pipesFound = append(d.pipesFound, nil)
		return nil, nil
	}
	found := &pipeFound{}
	if d.sharing != nil {
		found.others = d.sharing.fds[o.link]
	}
	d.pipesFound = append(d.pipesFound, found)
	if d.streams.Relays == nil || d.streams.Stdio != migrate.StdioRelay || len(found.others) > 0 { // who else writes to it goes on here
		return nil, nil
	}
	if d.Inspect {
		return d.streams.Relays.To(o.st.Ino), nil
	}
	return d.streams.Relays.Suspend(d.streams.Migration, o.st.Ino)
}

// meetPipeEnd notes which end of a pipe the tree has.
func (d *ProcessDump) meetPipeEnd(o *openFile, f *image.File, fd int) (err error) {
	found := d.pipesFound[f.Pipe]
	if found == nil {
		return nil
	}
	if access := f.Flags & unix.O_ACCMODE; access != unix.O_WRONLY {
		found.reads = o
	}
	if access := f.Flags & unix.O_ACCMODE; access != unix.O_RDONLY {
		found.writes = o
	}
	found.packets = found.packets || f.Flags&unix.O_DIRECT != 0
	gone := int16(unix.POLLHUP)
	if found.writes != nil {
		gone = unix.POLLERR
	}
	left, err := tells(fd, gone)
	found.alive = !left
	return err
}

// relayedContent is what waits in a pipe of which the tree has the writing end.
func relayedContent(fd, capacity int) ([][]byte, error) {
	r, err := unix.Open(descriptorPath(fd), unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(r)
	return pipeContent(r, capacity)
}

// end is who in the tree has one.
func (f *pipeFound) end() *openFile {
	if f.writes != nil {
		return f.writes
	}
	return f.reads
}

// outside reports one of which others have an end.
func (f *pipeFound) outside() bool {
	return len(f.others) > 0 || f.alive && (f.reads == nil || f.writes == nil)
}

// settlePipes says what becomes of those that others have an end of.
func (d *TreeDump) settlePipes() error {
	std := d.standardStreams()
	for i := range d.image.Pipes {
		p, found := &d.image.Pipes[i], d.pipesFound[i]
		if found == nil {
			continue
		}
		// An end that nobody has open seems to be on its way in the tree, if anything is.
		found.settled = !d.passing || len(found.others) > 0 || p.Relay != nil
		if p.Relay == nil && (!found.settled || !found.outside()) {
			continue
		}
		at, standard := std[i]
		switch {
		case p.Relay != nil:
		case d.refusePipe(found, standard):
			continue
		case d.streams.Stdio == migrate.StdioDetach:
			d.detachPipe(i, found)
			continue
		default:
			if err := d.relayPipe(p, found, at); err != nil {
				return err
			}
		}
		d.Warn(migrate.CodeRelayed, "use --stdio detach to write output to a log file instead", "%[2]v is connected to a process on %[1]s; the agents relay it for as long as both hosts are up", p.Relay.Host, found.end())
	}
	return nil
}

// blockPipes reports pipes of which others have an end, when all is known that is on its way in the tree.
func (d *TreeDump) blockPipes() {
	for _, found := range d.pipesFound {
		if found != nil && !found.settled && found.outside() {
			d.refusePipe(found, false)
		}
	}
}

// standardStreams are the pipes that some process has as such, with the first descriptor of each.
func (d *TreeDump) standardStreams() map[image.Index]Place {
	all := make(map[image.Index]Place)
	for i := range d.image.Processes {
		p := &d.image.Processes[i]
		for _, fd := range p.Descriptors {
			f := &d.image.Files[fd.File]
			if _, known := all[f.Pipe]; !known && f.Kind == image.FilePipe && fd.FD <= unix.Stderr {
				all[f.Pipe] = Place{PID: p.PID, FD: fd.FD}
			}
		}
	}
	return all
}

// refusePipe reports one that stands in the way.
func (d *TreeDump) refusePipe(found *pipeFound, standard bool) bool {
	o := found.end()
	what, hint := fmt.Sprintf("%v (%s) is a pipe whose other end is outside the process tree", o, o.link), "close it in the other process, or start the program without inheriting it"
	if len(found.others) > 0 {
		h := found.others[0]
		what = fmt.Sprintf("%v (%s) is also held by process %d as descriptor %d", o, o.link, h.pid, h.fd)
	}
	switch {
	case !standard || found.reads != nil && found.writes != nil:
	case d.streams.Relays == nil && d.streams.Stdio != migrate.StdioDetach:
		hint = "use --stdio detach to write output to a log file instead"
	case d.streams.Stdio == migrate.StdioRefuse:
		hint = "use --stdio relay to relay input and output, or --stdio detach to write output to a log file"
	case d.streams.Stdio == migrate.StdioDetach:
		return false
	case found.packets:
		hint = "use --stdio detach to write output to a log file instead"
		what += "; a pipe in packet mode cannot be relayed"
	default:
		return false
	}
	d.Block(migrate.CodeOutsideEnd, hint, "%s", what)
	return true
}

// relayPipe has the tree's end relayed.
func (d *TreeDump) relayPipe(p *image.Pipe, found *pipeFound, at Place) error {
	input := found.reads != nil
	if input {
		if h, ok := found.reader(); ok {
			d.Degrade(d.AllowDegraded, migrate.CodeDegraded, "migrate a tree that contains both processes, or use --stdio detach to disconnect the input",
				"%v (%s) is also read by process %d, which would miss the input relayed to the destination", found.reads, found.reads.link, h.pid)
		}
	}
	return d.leave(p, at, input)
}

// leave has what the tree has at a place stay here, and a pipe lead there.
func (d *TreeDump) leave(p *image.Pipe, at Place, input bool) (err error) {
	p.Content, p.Left = nil, false // that stays here
	d.leaves = true
	if d.Inspect {
		here := d.streams.Relays.Here()
		here.Input, p.Relay = input, &here
		return nil
	}
	p.Relay, err = d.streams.Relays.Leave(d.streams.Migration, at.PID, at.FD, input)
	return err
}

// enterRelay hands the end of a pipe over that the tree does not have.
func (r *TreeRestore) enterRelay(relay *image.Relay, ends [2]int) error {
	if r.Entrance == nil {
		return errors.New("no pipe relay is available on this host")
	}
	end := ends[0]
	if relay.Input {
		end = ends[1]
	}
	return r.Entrance.Enter(*relay, end)
}

// reader finds somebody outside of the tree who reads from the pipe.
func (f *pipeFound) reader() (holder, bool) {
	i := slices.IndexFunc(f.others, func(h holder) bool {
		info, err := procfs.Process{PID: h.pid}.FDInfo(h.fd)
		return err == nil && info.Flags&unix.O_ACCMODE != unix.O_WRONLY
	})
	if i < 0 {
		return holder{}, false
	}
	return f.others[i], true
}

// detachPipe has the tree write to a log instead, or read nothing any more: of a pipe whose other end nobody has.
func (d *TreeDump) detachPipe(index image.Index, found *pipeFound) {
	p := &d.image.Pipes[index]
	p.Content, p.Left, p.Relay = nil, true, nil
	if found.writes == nil {
		d.Warn(migrate.CodeDegraded, "", "%v (%s) will receive no more input on the destination", found.reads, found.reads.link)
		return
	}
	d.detach(found.writes, index)
}

// detach has the ends of a pipe, of which the tree reads none, lead to a log instead. o is what it has there now.
func (d *TreeDump) detach(o *openFile, pipe image.Index) {
	first := &d.image.Processes[0]
	path := filepath.Join(LogDirectory, fmt.Sprintf("%s-%d.log", logName(first), first.PID))
	for i := range d.image.Files {
		f := &d.image.Files[i]
		if f.Kind != image.FilePipe || f.Pipe != pipe {
			continue
		}
		if slices.ContainsFunc(d.image.Files, func(e image.File) bool {
			return slices.ContainsFunc(e.Epoll, func(w image.Watch) bool { return w.File == i })
		}) {
			d.Block(migrate.CodeDescriptor, "move it with --stdio relay", "%v (%s) is in an epoll set, so a log file cannot replace it", o, o.link)
		}
		*f = image.File{Kind: image.FileLog, Flags: f.Flags&unix.O_NONBLOCK | unix.O_WRONLY | unix.O_APPEND, Path: path, Object: image.None, Pipe: image.None, Socket: image.None}
	}
	d.Warn(migrate.CodeDegraded, "", "%v (%s) will be redirected to %s on the destination", o, o.link, path)
}
