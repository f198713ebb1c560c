package stdio

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/parasite"
)

// ptmx is the device that makes pseudo-terminals, SlaveMajor the number of their other ends, and ownTerminal the device by
// which a process opens its controlling terminal (Documentation/admin-guide/devices.txt).
var (
	ptmx        = unix.Mkdev(5, 2)
	ownTerminal = unix.Mkdev(5, 0)
)

const SlaveMajor = 136

// terminalDump collects the terminals of an image.
type terminalDump struct {
	masters map[int]*kind.OpenFile // by terminal number
	slaves  []*kind.OpenFile       // their other ends
}

var dumpedTerminals = kind.PerImage(func() *terminalDump {
	return &terminalDump{masters: make(map[int]*kind.OpenFile)}
})

// terminalRestore holds terminals until the skeletons have them.
type terminalRestore struct {
	terminals   map[image.Index]terminalEnds
	controlling Terminals // that are not in terminals yet
}

var restoredTerminals = kind.PerRestore(func() *terminalRestore {
	return &terminalRestore{terminals: make(map[image.Index]terminalEnds)}
})

// Release implements [kind.Releaser].
func (s *terminalRestore) Release() (fds []int) {
	for _, ends := range kind.Drain(s.terminals) {
		fds = append(fds, ends.open()...)
	}
	return fds
}

// UseTerminals gives a restore the controlling terminals that were created with the skeletons.
func UseTerminals(r *kind.TreeRestore, t Terminals) { restoredTerminals(r).controlling = t }

// isTerminal reports one end of a pair of pseudo-terminals.
func isTerminal(device uint64) bool {
	return device == ptmx || device == ownTerminal || unix.Major(device) == SlaveMajor
}

// TerminalFile handles one end of a pair of pseudo-terminals (pty(7)) that has its master in the tree. What
// waits in it is known from the kernel's memory alone.
var TerminalFile = kind.File{
	Dump: func(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) error {
		fd, err := o.Duplicate()
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		exclusive, err := unix.IoctlGetInt(fd, unix.TIOCGEXCL)
		if errors.Is(err, unix.EIO) {
			f.Kind = image.FileHungUp
			return nil
		}
		if err != nil {
			return fmt.Errorf("reading the terminal's exclusive mode: %w", err)
		}
		f.Exclusive, f.Master = exclusive != 0, o.Stat.Rdev == ptmx
		device, err := unix.IoctlGetInt(fd, unix.TIOCGDEV)
		if err != nil {
			return fmt.Errorf("reading the terminal's device number: %w", err)
		}
		number := int(unix.Minor(uint64(device)))
		if unix.Major(uint64(device)) != SlaveMajor { // a console, or a serial line
			d.PassOver(o, f)
			return nil
		}
		f.Terminal = slices.IndexFunc(d.Image.Terminals, func(t image.Terminal) bool { return t.Number == number })
		if f.Terminal < 0 {
			f.Terminal = len(d.Image.Terminals)
			d.Image.Terminals = append(d.Image.Terminals, image.Terminal{Number: number, Settings: image.TerminalSettings{Characters: make([]byte, len(unix.Termios{}.Cc))}})
		}
		if o.Stat.Rdev == ownTerminal {
			f.Path = o.Link
		}
		if !f.Master {
			dumpedTerminals(d).slaves = append(dumpedTerminals(d).slaves, o)
			return nil
		}
		dumpedTerminals(d).masters[number] = o
		return dumpTerminal(d, o, fd, &d.Image.Terminals[f.Terminal])
	},
	Check: func(c *kind.Check, f *image.File) {
		path := slavePath(c.Image.Terminals[f.Terminal].Number)
		if _, err := os.Stat(path); err == nil && f.Master {
			c.BlockUnless(c.Consent, migrate.CodeDegraded, "close that terminal on the destination", "terminal %s is in use on the destination, so the migrated terminal would get a different number", path)
		}
	},
	Open: func(r *kind.TreeRestore, f *image.File) (int, error) {
		ends, err := terminal(r, f.Terminal)
		if err != nil {
			return 0, err
		}
		var fd int
		switch owner := controlledBy(r, r.Image.Terminals[f.Terminal].Number); {
		case f.Master:
			fd, err = unix.FcntlInt(uintptr(ends.master), unix.F_DUPFD_CLOEXEC, 0)
		case f.Path != "" && owner != nil:
			fd, err = openOwnTerminal(owner, f)
		case ends.master < 0:
			fd, err = unix.Open(kind.DescriptorPath(ends.slave), f.Flags&unix.O_ACCMODE|unix.O_NOCTTY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
		default:
			fd, err = openSlave(ends.master, f.Flags&unix.O_ACCMODE|unix.O_NONBLOCK)
		}
		if err == nil && f.Exclusive {
			err = unix.IoctlSetInt(fd, unix.TIOCEXCL, 0)
		}
		return kind.Flagged(f, fd, err)
	},
}

func slavePath(number int) string { return fmt.Sprintf("/dev/pts/%d", number) }

// dumpTerminal reads a pair by its master.
func dumpTerminal(d *kind.ProcessDump, o *kind.OpenFile, fd int, t *image.Terminal) error {
	if d.Readers.Terminals == nil {
		d.Block(migrate.CodeDescriptor, "make the program close it, or use a kernel with BTF (CONFIG_DEBUG_INFO_BTF)", "%v is a terminal whose buffers cannot be read on this kernel", o)
		return nil
	}
	var st unix.Stat_t
	if err := unix.Stat(slavePath(t.Number), &st); err != nil {
		d.Block(migrate.CodeFileGone, "run the program and the agent with the same /dev/pts mount", "%v is a pseudoterminal master whose slave, %s, cannot be found", o, slavePath(t.Number))
		return nil
	}
	t.Mode, t.UID, t.GID = st.Mode&0o7777, st.Uid, st.Gid
	err := dumpSettings(d.TreeDump, o, fd, t)
	if err != nil {
		return err
	}
	for request, to := range map[uint]*bool{unix.TIOCGPKT: &t.Packets, unix.TIOCGPTLCK: &t.Locked} {
		set, err := unix.IoctlGetInt(fd, request)
		if err != nil {
			return fmt.Errorf("reading its modes: %w", err)
		}
		*to = set != 0
	}
	if t.Left, err = tells(fd, unix.POLLHUP); err != nil {
		return err
	}
	if told, err := tells(fd, unix.POLLPRI); err != nil || told && !d.Inspect {
		return errors.Join(err, fmt.Errorf("%w: the program has an unread status change for %s (TIOCPKT, %v)", kind.ErrTryAgain, slavePath(t.Number), o))
	}
	// Only who has it as controlling terminal may ask by the slave. It fails if nobody has.
	t.Session, _ = unix.IoctlGetInt(fd, unix.TIOCGSID)
	t.Foreground, _ = unix.IoctlGetInt(fd, unix.TIOCGPGRP)
	if d.Inspect {
		return nil
	}
	state, err := d.Readers.Terminals.Read(fd)
	if err == nil {
		t.Input, t.Output, t.Stopped, t.Suspended = state.Input, state.Output, state.Stopped, state.Suspended
	}
	return err
}

// dumpSettings reads the modes and the window size through either end.
func dumpSettings(d *kind.TreeDump, o *kind.OpenFile, fd int, t *image.Terminal) error {
	settings, err := unix.IoctlGetTermios(fd, unix.TCGETS2)
	if err != nil {
		return fmt.Errorf("reading its settings: %w", err)
	}
	if settings.Line != 0 { // N_TTY
		d.Block(migrate.CodeDescriptor, "make the program switch back to N_TTY (TIOCSETD)", "%v is a terminal with line discipline %d", o, settings.Line)
	}
	t.Settings = image.TerminalSettings{
		Input: settings.Iflag, Output: settings.Oflag, Control: settings.Cflag, Local: settings.Lflag,
		Characters: slices.Clone(settings.Cc[:]), InputSpeed: settings.Ispeed, OutputSpeed: settings.Ospeed,
	}
	size, err := unix.IoctlGetWinsize(fd, unix.TIOCGWINSZ)
	if err != nil {
		return fmt.Errorf("reading its size: %w", err)
	}
	t.Rows, t.Columns, t.Width, t.Height = size.Row, size.Col, size.Xpixel, size.Ypixel
	return nil
}

// CheckTerminals looks at both ends of the terminals whose masters were found, and who else has them.
func CheckTerminals(d *kind.TreeDump) {
	for _, o := range dumpedTerminals(d).slaves {
		f := &d.Image.Files[o.Index]
		if f.Kind != image.FileTerminal {
			continue // something else stands in its place
		}
		number := d.Image.Terminals[f.Terminal].Number
		if dumpedTerminals(d).masters[number] == nil {
			if o.In != nil {
				d.BlockAlone(o)
			}
			continue
		}
		d.Sharing.CheckHolders(d.Findings, o, f)
		if f.Path != "" && !slices.ContainsFunc(d.Image.Processes, func(p image.Process) bool { return controls(&p, number) }) {
			d.Warn(migrate.CodeDegraded, "", "%v (%s) will appear as %s, because it is no longer the controlling terminal of any process", o, f.Path, slavePath(number))
		}
	}
	for number, o := range dumpedTerminals(d).masters {
		t, path := &d.Image.Terminals[d.Image.Files[o.Index].Terminal], slavePath(number)
		if t.Session != 0 && kind.MemberOf(d.Image, t.Session) == nil {
			d.Block(migrate.CodeOutsideEnd, "stop the processes outside the tree that use this terminal", "%s, the slave of %v, is the controlling terminal of session %d, which is outside the tree", path, o, t.Session)
		}
		var st unix.Stat_t
		if d.Sharing == nil || unix.Stat(path, &st) != nil {
			continue
		}
		if others := d.Sharing.FDs[path]; slices.ContainsFunc(others, func(h kind.Holder) bool { return h.Holds(&st) }) {
			d.Block(migrate.CodeOutsideEnd, "stop the processes outside the tree that use this terminal", "process %d, outside the tree, has %s open, the slave of %v", others[0].PID, path, o)
		}
	}
}

// ControllingTerminal handles which process group is in its foreground. The shells have it from their birth on (Terminals).
var ControllingTerminal = kind.Process{
	Name:           "controlling terminal",
	RestoresInTurn: true,
	Needed:         func(m *image.Image, p *image.Process) bool { return p.TTY != 0 || len(m.Terminals) > 0 },
	Restore: func(r *kind.ProcessRestore) error {
		if r.Process.TTY != 0 {
			if err := task.Forget(r.Ctx, r.Shell, unix.SIGWINCH); err != nil { // it was given its size
				return err
			}
		}
		for i := range r.Image.Terminals {
			t := &r.Image.Terminals[i]
			if t.Session != r.Process.PID || t.Foreground == 0 {
				continue
			}
			ends, err := terminal(r.TreeRestore, i)
			if err != nil {
				return err
			}
			err = onTerminal(r.Ctx, r.Shell, ends.slave, unix.TIOCSPGRP, int32(r.Shell.Inner(t.Foreground)))
			if err != nil && !errors.Is(err, unix.ESRCH) { // nobody is in it any more
				return fmt.Errorf("setting foreground process group %d: %w", t.Foreground, err)
			}
		}
		return nil
	},
}

// onTerminal has a shell make a call on a terminal that is told a number (ioctl_tty(2)).
func onTerminal(ctx context.Context, shell *parasite.Process, slave int, request uintptr, number int32) error {
	fd, err := kind.Give(ctx, shell, slave)
	if err != nil {
		return err
	}
	b := shell.First().Batch(ctx)
	at := parasite.Struct(b, &number)
	if request == unix.TIOCSCTTY { // which takes it as it is
		at = uintptr(number)
	}
	call := b.Call(unix.SYS_IOCTL, fd, request, at)
	b.Call(unix.SYS_CLOSE, fd)
	if err := b.Run(ctx); err != nil {
		return err
	}
	_, err = b.Result(call)
	return err
}

// Terminals are pairs that are made before it is known what is in them: a process has its controlling terminal from its
// birth on, unless it leads a session. They are listed by their numbers at the source.
type Terminals map[int]terminalEnds

// Control gives the session that a shell leads the controlling terminal that was a device at the source.
func (t Terminals) Control(ctx context.Context, shell *parasite.Process, device int) error {
	number := int(unix.Minor(uint64(device)))
	if _, ok := t[number]; !ok {
		master, _, err := newTerminal(number)
		if err != nil {
			return fmt.Errorf("creating terminal %d: %w", number, err)
		}
		slave, err := openSlave(master, unix.O_RDWR|unix.O_NONBLOCK)
		if err != nil {
			return errors.Join(err, unix.Close(master))
		}
		t[number] = terminalEnds{master, slave}
	}
	if err := onTerminal(ctx, shell, t[number].slave, unix.TIOCSCTTY, 0); err != nil {
		return fmt.Errorf("making terminal %d the controlling terminal of session %d: %w", number, shell.PID(), err)
	}
	return nil
}

// Leave takes it from a shell, and what signals have come of that: whom they were for is known at the source.
func (t Terminals) Leave(ctx context.Context, shell *parasite.Process, device int) error {
	err := onTerminal(ctx, shell, t[int(unix.Minor(uint64(device)))].slave, unix.TIOCNOTTY, 0)
	if err != nil && !errors.Is(err, unix.ENOTTY) { // it went with who led the session
		return fmt.Errorf("detaching from the controlling terminal: %w", err)
	}
	return task.Forget(ctx, shell, unix.SIGHUP, unix.SIGCONT)
}

// Close closes those that are not in a tree.
func (t Terminals) Close() error {
	var errs []error
	for _, ends := range t {
		for _, fd := range ends.open() {
			errs = append(errs, unix.Close(fd))
		}
	}
	clear(t)
	return errors.Join(errs...)
}

// terminalEnds are descriptors of this process of both ends of a pair; the slave may be -1, and a console's master is.
type terminalEnds struct{ master, slave int }

func (e terminalEnds) open() []int {
	return slices.DeleteFunc([]int{e.master, e.slave}, func(fd int) bool { return fd < 0 })
}

// terminal makes a pair as it was, once.
func terminal(r *kind.TreeRestore, index image.Index) (terminalEnds, error) {
	if ends, ok := restoredTerminals(r).terminals[index]; ok {
		return ends, nil
	}
	t := &r.Image.Terminals[index]
	ends, there := restoredTerminals(r).controlling[t.Number]
	delete(restoredTerminals(r).controlling, t.Number)
	if there && t.Console {
		restoredTerminals(r).terminals[index] = ends
		return ends, restoreConsole(ends.slave, t)
	}
	if !there {
		master, _, err := newTerminal(t.Number)
		if err != nil {
			return terminalEnds{}, fmt.Errorf("creating terminal %d: %w", t.Number, err)
		}
		ends = terminalEnds{master, -1}
		// Once a slave was open, the master is told that nobody has it.
		if opened := t.Left || len(t.Input.Taken)+len(t.Output.Taken) > 0 ||
			slices.ContainsFunc(r.Image.Files, func(f image.File) bool { return f.Kind == image.FileTerminal && !f.Master && f.Terminal == index }); opened {
			if ends.slave, err = openSlave(master, unix.O_RDWR|unix.O_NONBLOCK); err != nil {
				return ends, errors.Join(err, unix.Close(master))
			}
		}
	}
	restoredTerminals(r).terminals[index] = ends
	master := ends.master
	number, err := unix.IoctlGetInt(master, unix.TIOCGPTN)
	if err != nil {
		return ends, err
	}
	path := slavePath(number)
	if err := errors.Join(os.Chown(path, int(t.UID), int(t.GID)), unix.Chmod(path, t.Mode)); err != nil {
		return ends, err
	}
	if err := fillTerminal(ends, t); err != nil {
		return ends, fmt.Errorf("restoring the buffers of terminal %d: %w", t.Number, err)
	}
	size := unix.Winsize{Row: t.Rows, Col: t.Columns, Xpixel: t.Width, Ypixel: t.Height}
	return ends, errors.Join(
		unix.IoctlSetWinsize(master, unix.TIOCSWINSZ, &size),
		unix.IoctlSetPointerInt(master, unix.TIOCPKT, asInt(t.Packets)),
		unix.IoctlSetPointerInt(master, unix.TIOCSPTLCK, asInt(t.Locked)))
}

func asInt(set bool) int {
	if set {
		return 1
	}
	return 0
}

// newTerminal makes a pair with a number, or another one if that is taken, and returns its master,
// unlocked. The kernel gives the lowest number that is free.
func newTerminal(want int) (master, number int, err error) {
	var lower []int
	defer func() {
		for _, fd := range lower {
			_ = unix.Close(fd)
		}
	}()
	for {
		fd, err := unix.Open("/dev/ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
		if err != nil {
			return -1, 0, &os.PathError{Op: "open", Path: "/dev/ptmx", Err: err}
		}
		if number, err = unix.IoctlGetInt(fd, unix.TIOCGPTN); err == nil && number >= want {
			err = unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0)
			return fd, number, err
		}
		lower = append(lower, fd)
		if err != nil {
			return -1, 0, err
		}
	}
}

// openSlave opens the other end of a master. O_CLOEXEC would stay with the file, see ClosesOnExec.
func openSlave(master, flags int) (int, error) {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	fd, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(master), unix.TIOCGPTPEER, uintptr(flags|unix.O_NOCTTY))
	if errno != 0 {
		return -1, fmt.Errorf("opening a pseudoterminal slave: %w", errno)
	}
	unix.CloseOnExec(int(fd))
	return int(fd), nil
}

// Characters that are special while a terminal is filled.
const (
	quote     = 0xff
	endOfFile = 0xfe
)

func termiosOf(t *image.Terminal) unix.Termios {
	settings := unix.Termios{
		Iflag: t.Settings.Input, Oflag: t.Settings.Output, Cflag: t.Settings.Control, Lflag: t.Settings.Local,
		Ispeed: t.Settings.InputSpeed, Ospeed: t.Settings.OutputSpeed,
	}
	copy(settings.Cc[:], t.Settings.Characters)
	return settings
}

// fillTerminal puts into a pair what waited in it, as if it was typed (TIOCSTI) while nothing is
// echoed or changed, and gives it its settings.
func fillTerminal(ends terminalEnds, t *image.Terminal) error {
	final := termiosOf(t)
	plain := unix.Termios{Cflag: final.Cflag, Ispeed: final.Ispeed, Ospeed: final.Ospeed}
	set := func(s *unix.Termios) error { return unix.IoctlSetTermios(ends.master, unix.TCSETS2, s) }
	if ends.slave < 0 {
		return set(&final)
	}
	if err := set(&plain); err != nil {
		return err
	}
	for _, c := range t.Output.Taken {
		if err := typeIn(ends.master, c); err != nil {
			return err
		}
	}
	if err := writeAll(ends.slave, t.Output.Behind); err != nil {
		return err
	}
	var err error
	switch {
	case t.Suspended:
		err = unix.IoctlSetInt(ends.slave, unix.TCXONC, unix.TCOOFF)
	case t.Stopped:
		plain.Iflag = unix.IXON // without it output would go on
		stop := plain
		stop.Cc[unix.VSTOP] = quote
		err = errors.Join(set(&stop), typeIn(ends.slave, quote), set(&plain))
	}
	if err = errors.Join(err, typeLines(ends.slave, t, plain, set), set(&final)); err != nil {
		return err
	}
	return writeAll(ends.master, t.Input.Behind)
}

// typeLines types what the slave has to read, so that lines end where they did.
func typeLines(slave int, t *image.Terminal, plain unix.Termios, set func(*unix.Termios) error) error {
	lines := t.Settings.Local&unix.ICANON != 0
	if lines {
		plain.Lflag = unix.ICANON | unix.IEXTEN
		plain.Cc[unix.VLNEXT], plain.Cc[unix.VEOF] = quote, endOfFile
		if err := set(&plain); err != nil {
			return err
		}
	}
	for i, c := range t.Input.Taken {
		_, ends := slices.BinarySearch(t.Input.Ends, i)
		var err error
		switch {
		case !lines, c == '\n' && ends:
		case c == 0 && ends:
			c = endOfFile // which leaves that behind
		case ends && plain.Cc[unix.VEOL] != c:
			plain.Cc[unix.VEOL] = c
			err = set(&plain)
		case !ends:
			err = typeIn(slave, quote)
		}
		if err = errors.Join(err, typeIn(slave, c)); err != nil {
			return err
		}
	}
	if lines && t.Input.Literal {
		return typeIn(slave, quote)
	}
	return nil
}

// typeIn puts a character into what one end has to read.
func typeIn(fd int, c byte) error {
	if err := kind.IoctlSet(fd, unix.TIOCSTI, &c); err != nil {
		return fmt.Errorf("injecting terminal input (TIOCSTI): %w", err)
	}
	return nil
}

// writeAll writes to one end what the other one had no room for. As much as ever fits if small
// pieces come first: they fill the kernel's buffers, of which the last may be a large one (tty_buffer_alloc,
// drivers/tty/tty_buffer.c).
func writeAll(fd int, b []byte) error {
	const piece, small = 256, 16 << 10
	for written := 0; written < len(b); {
		end := len(b)
		if written < small {
			end = min(end, written+piece)
		}
		n, err := unix.Write(fd, b[written:end])
		if err != nil {
			return fmt.Errorf("writing the remaining %d bytes: %w", len(b)-written, err)
		}
		written += n
	}
	return nil
}

// MatchTerminal matches both ends of pseudoterminals.
func MatchTerminal(o *kind.OpenFile) bool { return o.HasType(unix.S_IFCHR) && isTerminal(o.Stat.Rdev) }

// ClosesOnExec asks whether the ith descriptor, a terminal's, is closed on exec. Where the file was opened by TIOCGPTPEER with O_CLOEXEC,
// the kernel shows that of all its descriptors for ever.
func ClosesOnExec(d *kind.ProcessDump, o *kind.OpenFile, i int) error {
	if o.Facts != nil {
		d.Process.Descriptors[i].CloExec = o.Facts.CloExec
		return nil
	}
	if d.Target == nil {
		return fmt.Errorf("%w: the BPF pass over the descriptors failed", kind.ErrTryAgain)
	}
	b := d.Batch(d.First())
	get := b.Call(unix.SYS_FCNTL, uintptr(d.Process.Descriptors[i].FD), unix.F_GETFD, 0)
	d.Then(func() error {
		flags, err := b.Result(get)
		d.Process.Descriptors[i].CloExec = flags&unix.FD_CLOEXEC != 0
		return err
	})
	return nil
}
