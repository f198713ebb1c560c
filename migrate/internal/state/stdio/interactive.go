package stdio

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// An interactive program keeps a terminal: it gets a pseudo-terminal on the destination, whose
// master the agents relay. Skeletons inherit their controlling terminal, so the choice between
// this and pipes is made once, before the first round.

// terminalRelays is the part of package agent/relay that relays terminals.
type terminalRelays interface {
	LeaveTerminal(migration string, pid, fd int) (*image.TerminalRelay, error)
	TerminalAt(number int) *image.TerminalRelay
	SuspendTerminal(migration string, number int) (*image.TerminalRelay, error)
	Master(number int) (int, error)
}

// interactiveTerminal returns the device of the outside terminal that is to be relayed as a terminal, or 0.
func interactiveTerminal(d *kind.TreeDump, tree []int) int {
	relays, ok := d.Streams.Relays.(terminalRelays)
	root := procfs.Process{PID: tree[0]}
	stat, err := root.Stat()
	if !ok || err != nil || d.Streams.Stdio != migrate.StdioRelay || !remainsOf(d).leftTerminals[stat.TTY] || unix.Major(uint64(stat.TTY)) != SlaveMajor {
		return 0
	}
	number := int(unix.Minor(uint64(stat.TTY)))
	if stat.SID == root.PID && relays.TerminalAt(number) != nil {
		return stat.TTY
	}
	// Keys reach the job through its proxy process. A job that Ctrl-Z has suspended needs its terminal after fg.
	if status, err := root.Status(); err != nil || status.Seccomp != 0 || root.Leaderless() || !stat.InForeground() && stat.State != 'T' {
		return 0
	}
	links, _ := root.FDLinks() // an exited process has none
	at := slices.IndexFunc(links, func(l procfs.FDLink) bool { return l.Target == slavePath(number) })
	if at >= 0 && (stat.InForeground() && readsKeys(root.PID, links[at].FD) || slices.ContainsFunc(tree, usesTerminal)) {
		return stat.TTY
	}
	return 0
}

// readsKeys reports whether a terminal has line editing or echo turned off.
func readsKeys(pid, fd int) bool {
	own, err := kind.Duplicate(pid, fd)
	if err != nil {
		return false
	}
	defer unix.Close(own)
	settings, err := unix.IoctlGetTermios(own, unix.TCGETS)
	return err == nil && settings.Lflag&(unix.ICANON|unix.ECHO) != unix.ICANON|unix.ECHO
}

// usesTerminal recognizes a program that is between two prompts: it has /dev/tty open or follows
// the window size. The Go runtime catches every signal, including SIGURG, and does not count.
func usesTerminal(pid int) bool {
	const resized, urgent = 1 << (unix.SIGWINCH - 1), 1 << (unix.SIGURG - 1)
	p := procfs.Process{PID: pid}
	if status, err := p.Status(); err == nil && status.SigCgt&(resized|urgent) == resized {
		return true
	}
	links, _ := p.FDLinks() // an exited process has none
	return slices.ContainsFunc(links, func(l procfs.FDLink) bool { return l.Target == "/dev/tty" })
}

// checkOtherReaders reports a process that uses a terminal whose input would not reach it. Input is relayed
// only while the first process is in the foreground of that terminal.
func checkOtherReaders(d *kind.TreeDump, number int, slaves []*kind.OpenFile) {
	inForeground := func(p *image.Process) bool {
		if !controls(p, number) {
			return false
		}
		stat, err := procfs.Process{PID: p.PID}.Stat()
		return err == nil && stat.InForeground()
	}
	prompts := func(p *image.Process) bool {
		return len(p.Descriptors) > 0 && p.Descriptors[0].FD == unix.Stdin &&
			slices.ContainsFunc(slaves, func(o *kind.OpenFile) bool { return o.Index == p.Descriptors[0].File }) && readsKeys(p.PID, unix.Stdin)
	}
	first := &d.Image.Processes[0]
	if inForeground(first) {
		return
	}
	for i := range d.Image.Processes {
		p := &d.Image.Processes[i]
		switch foreground := inForeground(p); {
		case foreground && kind.IsAncestor(first.PID, p.PID):
			d.BlockUnless(d.Consent, migrate.CodeDegraded, fmt.Sprintf("migrate process %d instead, or wait until it has exited", p.PID),
				"process %d is the foreground job of process %d on %s, and neither would receive any more input", p.PID, first.PID, slavePath(number))
		case foreground && prompts(p):
			d.BlockUnless(d.Consent, migrate.CodeDegraded, fmt.Sprintf("name process %d first and add --with %d", p.PID, first.PID),
				"process %d reads keys from %s and would get end of file, because only the first process keeps its terminal", p.PID, slavePath(number))
		case !controls(p, number) && slices.ContainsFunc(p.Threads, waitsForStdin) && prompts(p):
			d.BlockUnless(d.Consent, migrate.CodeDegraded, "start the program in tmux or script(1), without setsid",
				"process %d reads keys from %s, which is not its controlling terminal, and would get end of file", p.PID, slavePath(number))
		default:
			continue
		}
		return
	}
}

// waitsForStdin tells a prompt from a daemon that has only inherited a terminal.
func waitsForStdin(t image.Thread) bool {
	c := t.Call
	return c != nil && (c.Nr == unix.SYS_READ && c.Args[0] == 0 || (c.Nr == unix.SYS_SELECT || c.Nr == unix.SYS_PSELECT6) && c.Args[0] == 1)
}

// isInteractive reports whether NoteTerminals chose the terminal with this number.
func isInteractive(d *kind.TreeDump, number int) bool {
	return uint64(remainsOf(d).interactive) == unix.Mkdev(SlaveMajor, uint32(number))
}

// relayTerminal describes the chosen terminal and prepares its streams.
func relayTerminal(d *kind.TreeDump, index image.Index) error {
	t, first, relays := &d.Image.Terminals[index], &d.Image.Processes[0], d.Streams.Relays.(terminalRelays)
	at := slices.IndexFunc(dumpedTerminals(d).slaves, func(o *kind.OpenFile) bool {
		f := &d.Image.Files[o.Index]
		return f.Kind == image.FileTerminal && f.Terminal == index && o.In == nil && o.Stat.Rdev != ownTerminal
	})
	var err error
	switch t.Relay = relays.TerminalAt(t.Number); {
	case at >= 0 && t.Relay != nil && controls(first, t.Number):
		err = continueTerminal(d, relays, dumpedTerminals(d).slaves[at], t)
	case at >= 0 && dumpedTerminals(d).slaves[at].PID == first.PID && controls(first, t.Number) && canStandIn(first):
		err = leaveTerminal(d, relays, dumpedTerminals(d).slaves[at], t)
	default:
		t.Relay = nil
		d.Block(migrate.CodeDescriptor, moveTheTerminal, "process %d uses %s, a terminal of another process, in a way that cannot be relayed", first.PID, slavePath(t.Number))
		return nil
	}
	if err != nil {
		return fmt.Errorf("relaying %s: %w", slavePath(t.Number), err)
	}
	d.Warn(migrate.CodeRelayed, "run the program in tmux and migrate the tmux server to free that host",
		"%[2]v (terminal %[3]s) becomes a pseudo-terminal on the destination; the agents relay it from %[1]s for as long as both hosts are up", t.Relay.Input.Host, dumpedTerminals(d).slaves[at], slavePath(t.Number))
	return nil
}

// leaveTerminal handles the user's terminal. Its unread input stays in it and is relayed later.
func leaveTerminal(d *kind.TreeDump, relays terminalRelays, o *kind.OpenFile, t *image.Terminal) error {
	fd, err := o.Duplicate()
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if err := dumpSettings(d, o, fd, t); err != nil {
		return err
	}
	t.Mode, t.UID, t.GID = o.Stat.Mode&0o7777, o.Stat.Uid, o.Stat.Gid
	t.Session, t.Foreground = o.PID, o.PID // the root leads both on the destination
	if dumpedPipes(d).leaves = true; !d.Inspect {
		t.Relay, err = relays.LeaveTerminal(d.Streams.Migration, o.PID, o.FD)
		return err
	}
	here := d.Streams.Relays.Here()
	here.Terminal = true
	t.Relay = &image.TerminalRelay{Input: here, Output: here}
	t.Relay.Input.Input = true
	return nil
}

// continueTerminal handles a pseudo-terminal from an earlier migration, which moves on with its buffers.
func continueTerminal(d *kind.TreeDump, relays terminalRelays, o *kind.OpenFile, t *image.Terminal) (err error) {
	if !d.Inspect {
		if t.Relay, err = relays.SuspendTerminal(d.Streams.Migration, t.Number); err != nil {
			return err
		}
	}
	master, err := relays.Master(t.Number)
	if err != nil {
		return err
	}
	remainsOf(d).masters = append(remainsOf(d).masters, master)
	return dumpTerminal(&kind.ProcessDump{TreeDump: d}, o, master, t)
}

// enterTerminals hands the masters of relayed terminals to the agent.
func enterTerminals(r *kind.TreeRestore) error {
	for i := range r.Image.Terminals {
		relay := r.Image.Terminals[i].Relay
		if relay == nil {
			continue
		}
		if r.Entrance == nil {
			return errors.New("no terminal relay is available on this host")
		}
		ends, err := terminal(r, i)
		if err == nil {
			err = errors.Join(r.Entrance.Enter(relay.Input, ends.master), r.Entrance.Enter(relay.Output, ends.master))
		}
		if err != nil {
			return fmt.Errorf("relaying terminal %d: %w", r.Image.Terminals[i].Number, err)
		}
	}
	return nil
}
