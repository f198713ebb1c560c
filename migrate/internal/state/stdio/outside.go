package stdio

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// A pipe of which somebody outside of the tree has an end stays where that is. What becomes of the tree's end
// the user says (migrate.Stdio), if it is a standard stream of one of its processes:
//
//	relay    the tree has another pipe there, and agents carry what flows from the one to the other
//	detach   what it writes goes to a log there, and there is nothing to read
//	refuse   it does not move, as with pipes that are no standard streams

// A pipeFound is a pipe of the image being taken.
type pipeFound struct {
	reads, writes *kind.OpenFile // who in the tree does; nil: nobody
	packets       bool           // it is written packet by packet
	// alive: if the tree has one end alone, somebody has the other one.
	alive   bool
	others  []kind.Holder // outside of the tree, as far as they can be seen
	settled bool          // it is known what becomes of it
}

// meetPipe notes a pipe that was not met before, and has what relays it stand still, so that it can be read.
func meetPipe(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) (relay *image.Relay, err error) {
	if f.Path != "" { // a named one
		dumpedPipes(d).pipesFound = append(dumpedPipes(d).pipesFound, nil)
		return nil, nil
	}
	found := &pipeFound{}
	if d.Sharing != nil {
		found.others = d.Sharing.FDs[o.Link]
	}
	dumpedPipes(d).pipesFound = append(dumpedPipes(d).pipesFound, found)
	if d.Streams.Relays == nil || d.Streams.Stdio != migrate.StdioRelay || len(found.others) > 0 { // who else writes to it goes on here
		return nil, nil
	}
	if d.Inspect {
		return d.Streams.Relays.To(o.Stat.Ino), nil
	}
	return d.Streams.Relays.Suspend(d.Streams.Migration, o.Stat.Ino)
}

// meetPipeEnd notes which end of a pipe the tree has.
func meetPipeEnd(d *kind.ProcessDump, o *kind.OpenFile, f *image.File, fd int) (err error) {
	found := dumpedPipes(d).pipesFound[f.Pipe]
	if found == nil {
		return nil
	}
	found.noteEnd(o, f)
	gone := int16(unix.POLLHUP)
	if found.writes != nil {
		gone = unix.POLLERR
	}
	left, err := tells(fd, gone)
	found.alive = !left
	return err
}

func (f *pipeFound) noteEnd(o *kind.OpenFile, end *image.File) {
	if access := end.Flags & unix.O_ACCMODE; access != unix.O_WRONLY {
		f.reads = o
	}
	if access := end.Flags & unix.O_ACCMODE; access != unix.O_RDONLY {
		f.writes = o
	}
	f.packets = f.packets || end.Flags&unix.O_DIRECT != 0
}

// relayedContent is what waits in a pipe of which the tree has the writing end.
func relayedContent(fd, capacity int) ([][]byte, error) {
	r, err := unix.Open(kind.DescriptorPath(fd), unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(r)
	return pipeContent(r, capacity)
}

// end is who in the tree has one.
func (f *pipeFound) end() *kind.OpenFile {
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
func settlePipes(d *kind.TreeDump) error {
	std := standardStreams(d)
	for i := range d.Image.Pipes {
		p, found := &d.Image.Pipes[i], dumpedPipes(d).pipesFound[i]
		if found == nil {
			continue
		}
		// An end that nobody has open seems to be on its way in the tree, if anything is.
		found.settled = !d.Passing || len(found.others) > 0 || p.Relay != nil
		if p.Relay == nil && (!found.settled || !found.outside()) {
			continue
		}
		at, standard := std[i]
		switch {
		case p.Relay != nil:
		case refusePipe(d, found, standard):
			continue
		case d.Streams.Stdio == migrate.StdioDetach:
			detachPipe(d, i, found)
			continue
		default:
			if err := relayPipe(d, p, found, at); err != nil {
				return err
			}
		}
		d.Warn(migrate.CodeRelayed, "use --stdio detach to write output to a log file instead", "%[2]v is connected to a process on %[1]s; the agents relay it for as long as both hosts are up", p.Relay.Host, found.end())
	}
	return nil
}

// BlockPipes reports pipes of which others have an end, when all is known that is on its way in the tree.
func BlockPipes(d *kind.TreeDump) {
	for _, found := range dumpedPipes(d).pipesFound {
		if found != nil && !found.settled && found.outside() {
			refusePipe(d, found, false)
		}
	}
}

// standardStreams are the pipes that some process has as such, with the first descriptor of each.
func standardStreams(d *kind.TreeDump) map[image.Index]kind.Place {
	all := make(map[image.Index]kind.Place)
	for i := range d.Image.Processes {
		p := &d.Image.Processes[i]
		for _, fd := range p.Descriptors {
			f := &d.Image.Files[fd.File]
			if _, known := all[f.Pipe]; !known && f.Kind == image.FilePipe && fd.FD <= unix.Stderr {
				all[f.Pipe] = kind.Place{PID: p.PID, FD: fd.FD}
			}
		}
	}
	return all
}

// refusePipe reports one that stands in the way.
func refusePipe(d *kind.TreeDump, found *pipeFound, standard bool) bool {
	o := found.end()
	what, hint := fmt.Sprintf("%v (%s) is a pipe whose other end is outside the process tree", o, o.Link), "close it in the other process, or start the program without inheriting it"
	if len(found.others) > 0 {
		h := found.others[0]
		what = fmt.Sprintf("%v (%s) is also held by process %d as descriptor %d", o, o.Link, h.PID, h.FD)
	}
	switch {
	case !standard || found.reads != nil && found.writes != nil:
	case d.Streams.Relays == nil && d.Streams.Stdio != migrate.StdioDetach:
		hint = "use --stdio detach to write output to a log file instead"
	case d.Streams.Stdio == migrate.StdioRefuse:
		hint = "use --stdio relay to relay input and output, or --stdio detach to write output to a log file"
	case d.Streams.Stdio == migrate.StdioDetach:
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
func relayPipe(d *kind.TreeDump, p *image.Pipe, found *pipeFound, at kind.Place) error {
	input := found.reads != nil
	if input {
		if h, ok := found.reader(); ok {
			d.BlockUnless(d.Consent, migrate.CodeDegraded, "migrate a tree that contains both processes, or use --stdio detach to disconnect the input",
				"%v (%s) is also read by process %d, which would miss the input relayed to the destination", found.reads, found.reads.Link, h.PID)
		}
	}
	return leave(d, p, at, input)
}

// leave has what the tree has at a place stay here, and a pipe lead there.
func leave(d *kind.TreeDump, p *image.Pipe, at kind.Place, input bool) (err error) {
	p.Content, p.Left = nil, false // that stays here
	dumpedPipes(d).leaves = true
	if d.Inspect {
		here := d.Streams.Relays.Here()
		here.Input, p.Relay = input, &here
		return nil
	}
	p.Relay, err = d.Streams.Relays.Leave(d.Streams.Migration, at.PID, at.FD, input)
	return err
}

// enterRelay hands the end of a pipe over that the tree does not have.
func enterRelay(r *kind.TreeRestore, relay *image.Relay, ends [2]int) error {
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
func (f *pipeFound) reader() (kind.Holder, bool) {
	i := slices.IndexFunc(f.others, func(h kind.Holder) bool {
		info, err := procfs.Process{PID: h.PID}.FDInfo(h.FD)
		return err == nil && info.Flags&unix.O_ACCMODE != unix.O_WRONLY
	})
	if i < 0 {
		return kind.Holder{}, false
	}
	return f.others[i], true
}

// detachPipe has the tree write to a log instead, or read nothing any more: of a pipe whose other end nobody has.
func detachPipe(d *kind.TreeDump, index image.Index, found *pipeFound) {
	p := &d.Image.Pipes[index]
	p.Content, p.Left, p.Relay = nil, true, nil
	if found.writes == nil {
		d.Warn(migrate.CodeDegraded, "", "%v (%s) will receive no more input on the destination", found.reads, found.reads.Link)
		return
	}
	detach(d, found.writes, index)
}

// detach has the ends of a pipe, of which the tree reads none, lead to a log instead. o is what it has there now.
func detach(d *kind.TreeDump, o *kind.OpenFile, pipe image.Index) {
	first := &d.Image.Processes[0]
	path := filepath.Join(kind.LogDirectory, fmt.Sprintf("%s-%d.log", logName(first), first.PID))
	for i := range d.Image.Files {
		f := &d.Image.Files[i]
		if f.Kind != image.FilePipe || f.Pipe != pipe {
			continue
		}
		if slices.ContainsFunc(d.Image.Files, func(e image.File) bool {
			return slices.ContainsFunc(e.Epoll, func(w image.Watch) bool { return w.File == i })
		}) {
			d.Block(migrate.CodeDescriptor, "move it with --stdio relay", "%v (%s) is in an epoll set, so a log file cannot replace it", o, o.Link)
		}
		*f = image.File{Kind: image.FileLog, Flags: f.Flags&unix.O_NONBLOCK | unix.O_WRONLY | unix.O_APPEND, Path: path, Object: image.None, Pipe: image.None, Socket: image.None}
	}
	d.Warn(migrate.CodeDegraded, "", "%v (%s) will be redirected to %s on the destination", o, o.Link, path)
}
