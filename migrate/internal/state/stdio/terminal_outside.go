package stdio

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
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
// It is nobody's controlling terminal there. Interactive programs are the exception (interactive.go).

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
				delete(all, int(unix.Mkdev(SlaveMajor, uint32(number))))
			}
		}
	}
	return all
}

// settleTerminals says what becomes of those whose masters the tree does not have. It comes after settlePipes.
func settleTerminals(d *kind.TreeDump) error {
	if err := dumpConsole(d); err != nil {
		return err
	}
	for index := range d.Image.Terminals {
		number := d.Image.Terminals[index].Number
		if dumpedTerminals(d).masters[number] != nil || isConsole(d, number) {
			continue
		}
		if isInteractive(d, number) {
			if err := relayTerminal(d, index); err != nil {
				return err
			}
			continue
		}
		var slaves []*kind.OpenFile
		for _, o := range dumpedTerminals(d).slaves {
			switch f := &d.Image.Files[o.Index]; {
			case f.Kind != image.FileTerminal || f.Terminal != index:
			case !d.Streams.LetsGo():
				d.Block(migrate.CodeDescriptor, d.Streams.Hint(), "%v is %s, a terminal of another process", o, o.Link)
			case o.Stat.Rdev == ownTerminal && d.Streams.Stdio == migrate.StdioRelay:
				d.Block(migrate.CodeDescriptor, moveTheTerminal, "%v is %s, through which the program controls a terminal of another process", o, o.Link)
			default:
				slaves = append(slaves, o)
			}
		}
		if len(slaves) > 0 {
			if err := replaceTerminal(d, number, slaves); err != nil {
				return fmt.Errorf("relaying %s: %w", slavePath(number), err)
			}
		}
	}
	for i := range d.Image.Processes {
		p := &d.Image.Processes[i]
		switch {
		case p.TTY == 0 || slices.ContainsFunc(d.Image.Terminals, func(t image.Terminal) bool {
			return (dumpedTerminals(d).masters[t.Number] != nil || t.Relay != nil || t.Console) && t.Session == p.SID && controls(p, t.Number)
		}):
		case d.Streams.LetsGo():
			d.Warn(migrate.CodeLost, "", "process %d will lose its controlling terminal", p.PID)
			p.TTY = 0
		default:
			d.Block(migrate.CodeProcessState, d.Streams.Hint(), "process %d has a controlling terminal", p.PID)
		}
	}
	return nil
}

const moveTheTerminal = "run the program in tmux and migrate the tmux server, or use --stdio detach to write output to a log file"

// replaceTerminal puts two pipes in the place of a terminal, of which the tree has these descriptions. One description is
// all three standard streams as a rule, so its number tells what a descriptor is for.
func replaceTerminal(d *kind.TreeDump, number int, slaves []*kind.OpenFile) error {
	first, relayed := &d.Image.Processes[0], d.Streams.Stdio == migrate.StdioRelay
	if relayed && controls(first, number) {
		if err := checkLines(d, slaves[0]); err != nil {
			return err
		}
	}
	if relayed {
		checkOtherReaders(d, number, slaves)
	}
	type use struct {
		slave image.Index
		input bool
	}
	pipes, ends := make(map[bool]image.Index), make(map[use]image.Index)
	// replace finds what is to stand where a descriptor with that number leads to a file.
	replace := func(file *image.Index, fd int) (u use, is bool) {
		if !slices.ContainsFunc(slaves, func(o *kind.OpenFile) bool { return o.Index == *file }) {
			return u, false
		}
		flags := d.Image.Files[*file].Flags
		u = use{*file, flags&unix.O_ACCMODE == unix.O_RDONLY || flags&unix.O_ACCMODE == unix.O_RDWR && fd == unix.Stdin}
		if _, ok := pipes[u.input]; !ok {
			pipes[u.input] = len(d.Image.Pipes)
			d.Image.Pipes, dumpedPipes(d).pipesFound = append(d.Image.Pipes, image.Pipe{Bytes: image.MaxUnsent, UID: slaves[0].Stat.Uid, GID: slaves[0].Stat.Gid}), append(dumpedPipes(d).pipesFound, nil)
		}
		if _, ok := ends[u]; !ok {
			end := image.File{Kind: image.FilePipe, Flags: flags & unix.O_NONBLOCK, Pipe: pipes[u.input], Object: image.None, Socket: image.None}
			if !u.input {
				end.Flags |= unix.O_WRONLY
			}
			ends[u], d.Image.Files = len(d.Image.Files), append(d.Image.Files, end)
		}
		*file = ends[u]
		return u, true
	}
	for i := range d.Image.Processes {
		p := &d.Image.Processes[i]
		for j := range p.Descriptors {
			at := &p.Descriptors[j]
			u, is := replace(&at.File, at.FD)
			if !is {
				continue
			}
			place, pipe := kind.Place{PID: p.PID, FD: at.FD}, &d.Image.Pipes[pipes[u.input]]
			if at.FD > unix.Stderr && d.Image.Files[u.slave].Flags&unix.O_ACCMODE == unix.O_RDWR {
				d.Warn(migrate.CodeDegraded, "", "%v (%s) will be write-only on the destination", place, slavePath(number))
			}
			switch {
			case pipe.Relay != nil:
			// Whether what is typed is meant for the tree only who stands in for it can tell.
			case u.input && (!relayed || p != first || !controls(first, number) || !canStandIn(first)):
				d.Warn(migrate.CodeDegraded, "", "%v (%s) will receive no more input on the destination", place, slavePath(number))
			case relayed:
				if err := leave(d, pipe, place, u.input); err != nil {
					return err
				}
				d.Warn(migrate.CodeRelayed, "use --stdio detach to write output to a log file instead", "%v (terminal %s) becomes a pipe on the destination; the agents relay it for as long as both hosts are up", place, slavePath(number))
			}
		}
	}
	for i := range d.Image.Files {
		watches := d.Image.Files[i].Epoll
		for j := range watches {
			replace(&watches[j].File, watches[j].FD)
		}
	}
	if output, ok := pipes[false]; ok && !relayed {
		detach(d, slaves[len(slaves)-1], output)
	}
	for _, o := range slaves { // for who has one on its way in a socket
		f := &d.Image.Files[o.Index]
		*f = image.File{Kind: image.FileHungUp, Flags: f.Flags, Object: image.None, Pipe: image.None, Socket: image.None}
	}
	return nil
}

// checkLines reports a job that has its terminal hand over each key, as editors do: by a pipe it cannot put that back.
func checkLines(d *kind.TreeDump, o *kind.OpenFile) error {
	stat, err := procfs.Process{PID: d.Image.Processes[0].PID}.Stat()
	if err != nil || !stat.InForeground() { // then the settings are somebody else's
		return err
	}
	fd, err := o.Duplicate()
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	settings, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	if err == nil && settings.Lflag&unix.ICANON == 0 {
		d.BlockUnless(d.Consent, migrate.CodeDegraded, moveTheTerminal, "%v is %s, a terminal of another process that the program uses in raw mode and could no longer control", o, o.Link)
	}
	return err
}

// NoteTerminals records the tree's controlling terminals that stay on the source.
func NoteTerminals(d *kind.TreeDump, tree []int) {
	r := remainsOf(d)
	r.leftTerminals = outsideTerminals(tree)
	delete(r.leftTerminals, d.Console)
	r.interactive = interactiveTerminal(d, tree)
	delete(r.leftTerminals, r.interactive)
}

// TerminalStays reports whether NoteTerminals found this device.
func TerminalStays(d *kind.TreeDump, device int) bool { return remainsOf(d).leftTerminals[device] }
