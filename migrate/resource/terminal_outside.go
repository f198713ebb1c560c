package resource

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// A terminal whose master is outside of the tree stays, as that of the shell at which somebody has started a job. What
// becomes of the tree's descriptors of it the user says (migrate.Stdio), as of pipes (outside.go):
//
//	relay    they are pipes there, as those of a command that ssh(1) runs: what is written appears in the terminal, and
//	         the lines that are typed while the job is in the foreground arrive. The terminal's signals reach it by
//	         who stands in for it (standin.go).
//	detach   what is written goes to a log there, and there is nothing to read
//	refuse   it does not move
//
// It is nobody's controlling terminal there.

const withoutTerminal = "start the program with setsid and with its standard streams redirected to files"

// outsideTerminals are the devices of the controlling terminals of running processes whose masters none of them has.
func outsideTerminals(pids []int) map[int]bool {
	all := make(map[int]bool)
	for _, pid := range pids {
		if stat, err := (procfs.Process{PID: pid}).Stat(); err == nil && stat.TTY != 0 {
			all[stat.TTY] = true
		}
	}
	for i := 0; i < len(pids) && len(all) > 0; i++ {
		p := procfs.Process{PID: pids[i]}
		links, _ := p.FDLinks() // who has ended has none
		for _, l := range links {
			if !strings.HasPrefix(l.Target, "/") {
				continue
			}
			info, _ := p.FDInfo(l.FD)
			index, _ := info.Value("tty-index")
			if number, err := strconv.Atoi(index); err == nil {
				delete(all, int(unix.Mkdev(slaveMajor, uint32(number))))
			}
		}
	}
	return all
}

// settleTerminals says what becomes of those whose masters the tree does not have. It comes after settlePipes.
func (d *TreeDump) settleTerminals() error {
	for index := range d.image.Terminals {
		number := d.image.Terminals[index].Number
		if d.masters[number] != nil {
			continue
		}
		var slaves []*openFile
		for _, o := range d.slaves {
			switch f := &d.image.Files[o.index]; {
			case f.Kind != image.FileTerminal || f.Terminal != index:
			case !d.streams.letsGo():
				d.Block(migrate.CodeDescriptor, d.streams.hint(), "%v is %s, a terminal of another process", o, o.link)
			case o.st.Rdev == ownTerminal && d.streams.Stdio == migrate.StdioRelay:
				d.Block(migrate.CodeDescriptor, moveTheTerminal, "%v is %s, through which the program controls a terminal of another process", o, o.link)
			default:
				slaves = append(slaves, o)
			}
		}
		if len(slaves) > 0 {
			if err := d.replaceTerminal(number, slaves); err != nil {
				return fmt.Errorf("relaying %s: %w", slavePath(number), err)
			}
		}
	}
	for i := range d.image.Processes {
		p := &d.image.Processes[i]
		switch {
		case p.TTY == 0 || slices.ContainsFunc(d.image.Terminals, func(t image.Terminal) bool {
			return d.masters[t.Number] != nil && t.Session == p.SID && controls(p, t.Number)
		}):
		case d.streams.letsGo():
			d.Warn(migrate.CodeLost, "", "process %d will lose its controlling terminal", p.PID)
			p.TTY = 0
		default:
			d.Block(migrate.CodeProcessState, d.streams.hint(), "process %d has a controlling terminal", p.PID)
		}
	}
	return nil
}

const moveTheTerminal = "run the program in tmux and migrate the tmux server, or use --stdio detach to write output to a log file"

// replaceTerminal puts two pipes in the place of a terminal, of which the tree has these descriptions. One description is
// all three standard streams as a rule, so its number tells what a descriptor is for.
func (d *TreeDump) replaceTerminal(number int, slaves []*openFile) error {
	first, relayed := &d.image.Processes[0], d.streams.Stdio == migrate.StdioRelay
	if relayed && controls(first, number) {
		if err := d.checkLines(slaves[0]); err != nil {
			return err
		}
	}
	type use struct {
		slave image.Index
		input bool
	}
	pipes, ends := make(map[bool]image.Index), make(map[use]image.Index)
	// replace finds what is to stand where a descriptor with that number leads to a file.
	replace := func(file *image.Index, fd int) (u use, is bool) {
		if !slices.ContainsFunc(slaves, func(o *openFile) bool { return o.index == *file }) {
			return u, false
		}
		flags := d.image.Files[*file].Flags
		u = use{*file, flags&unix.O_ACCMODE == unix.O_RDONLY || flags&unix.O_ACCMODE == unix.O_RDWR && fd == unix.Stdin}
		if _, ok := pipes[u.input]; !ok {
			pipes[u.input] = len(d.image.Pipes)
			d.image.Pipes, d.pipesFound = append(d.image.Pipes, image.Pipe{Bytes: image.MaxUnsent, UID: slaves[0].st.Uid, GID: slaves[0].st.Gid}), append(d.pipesFound, nil)
		}
		if _, ok := ends[u]; !ok {
			end := image.File{Kind: image.FilePipe, Flags: flags & unix.O_NONBLOCK, Pipe: pipes[u.input], Object: image.None, Socket: image.None}
			if !u.input {
				end.Flags |= unix.O_WRONLY
			}
			ends[u], d.image.Files = len(d.image.Files), append(d.image.Files, end)
		}
		*file = ends[u]
		return u, true
	}
	for i := range d.image.Processes {
		p := &d.image.Processes[i]
		for j := range p.Descriptors {
			at := &p.Descriptors[j]
			u, is := replace(&at.File, at.FD)
			if !is {
				continue
			}
			place, pipe := Place{PID: p.PID, FD: at.FD}, &d.image.Pipes[pipes[u.input]]
			if at.FD > unix.Stderr && d.image.Files[u.slave].Flags&unix.O_ACCMODE == unix.O_RDWR {
				d.Warn(migrate.CodeDegraded, "", "%v (%s) will be write-only on the destination", place, slavePath(number))
			}
			switch {
			case pipe.Relay != nil:
			// Whether what is typed is meant for the tree only who stands in for it can tell.
			case u.input && (!relayed || p != first || !controls(first, number) || !canStandIn(first)):
				d.Warn(migrate.CodeDegraded, "", "%v (%s) will receive no more input on the destination", place, slavePath(number))
			case relayed:
				if err := d.leave(pipe, place, u.input); err != nil {
					return err
				}
				d.Warn(migrate.CodeRelayed, "use --stdio detach to write output to a log file instead", "%v (terminal %s) becomes a pipe on the destination; the agents relay it for as long as both hosts are up", place, slavePath(number))
			}
		}
	}
	for i := range d.image.Files {
		watches := d.image.Files[i].Epoll
		for j := range watches {
			replace(&watches[j].File, watches[j].FD)
		}
	}
	if output, ok := pipes[false]; ok && !relayed {
		d.detach(slaves[len(slaves)-1], output)
	}
	for _, o := range slaves { // for who has one on its way in a socket
		f := &d.image.Files[o.index]
		*f = image.File{Kind: image.FileHungUp, Flags: f.Flags, Object: image.None, Pipe: image.None, Socket: image.None}
	}
	return nil
}

// checkLines reports a job that has its terminal hand over each key, as editors do: by a pipe it cannot put that back.
func (d *TreeDump) checkLines(o *openFile) error {
	stat, err := procfs.Process{PID: d.image.Processes[0].PID}.Stat()
	if err != nil || !stat.InForeground() { // then the settings are somebody else's
		return err
	}
	fd, err := o.borrow()
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	settings, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	if err == nil && settings.Lflag&unix.ICANON == 0 {
		d.Degrade(d.AllowDegraded, migrate.CodeDegraded, moveTheTerminal, "%v is %s, a terminal of another process that the program uses in raw mode and could no longer control", o, o.link)
	}
	return err
}
