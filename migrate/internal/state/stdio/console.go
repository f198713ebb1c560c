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

// The console is the terminal that a manager gives a container. The manager keeps the master, and
// gives the destination's placeholder another one, which receives the settings of the source's.

func isConsole(d *kind.TreeDump, number int) bool {
	return d.Console != 0 && uint64(d.Console) == unix.Mkdev(SlaveMajor, uint32(number))
}

// dumpConsole adds the console to the image, even if the tree has closed it and only keeps it as its controlling terminal.
func dumpConsole(d *kind.TreeDump) error {
	if d.Console == 0 {
		return nil
	}
	number := int(unix.Minor(uint64(d.Console)))
	index := slices.IndexFunc(d.Image.Terminals, func(t image.Terminal) bool { return t.Number == number })
	if index < 0 {
		index, d.Image.Terminals = len(d.Image.Terminals), append(d.Image.Terminals, image.Terminal{Number: number})
	}
	t := &d.Image.Terminals[index]
	fd, err := unix.Open(slavePath(number), unix.O_RDONLY|unix.O_NOCTTY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("opening the container's terminal: %w", err)
	}
	defer unix.Close(fd)
	var st unix.Stat_t
	unread, err := unix.IoctlGetInt(fd, unix.TIOCINQ)
	if err := errors.Join(err, unix.Fstat(fd, &st), dumpSettings(d, &kind.OpenFile{PID: d.Image.Processes[0].PID}, fd, t)); err != nil {
		return fmt.Errorf("reading the container's terminal: %w", err)
	}
	if t.Console, t.Mode, t.UID, t.GID = true, st.Mode&0o7777, st.Uid, st.Gid; unread > 0 {
		d.BlockUnless(d.Consent, migrate.CodeDegraded, "let the program read them", "%d bytes of input on the container's terminal would be lost", unread)
	}
	if at := slices.IndexFunc(d.Image.Processes, func(p image.Process) bool { return controls(&p, number) }); at >= 0 {
		stat, err := procfs.Process{PID: d.Image.Processes[at].PID}.Stat()
		t.Session, t.Foreground = stat.SID, max(stat.Foreground, 0)
		return err
	}
	return nil
}

// Adopt takes the console, given a descriptor of it that the caller keeps.
func (t Terminals) Adopt(device, fd int) error {
	slave, err := unix.Open(kind.DescriptorPath(fd), unix.O_RDWR|unix.O_NOCTTY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("opening the container's terminal: %w", err)
	}
	t[int(unix.Minor(uint64(device)))] = terminalEnds{-1, slave}
	return nil
}

func restoreConsole(slave int, t *image.Terminal) error {
	settings, size := termiosOf(t), unix.Winsize{Row: t.Rows, Col: t.Columns, Xpixel: t.Width, Ypixel: t.Height}
	return errors.Join(
		unix.Fchown(slave, int(t.UID), int(t.GID)), unix.Fchmod(slave, t.Mode),
		unix.IoctlSetTermios(slave, unix.TCSETS2, &settings), unix.IoctlSetWinsize(slave, unix.TIOCSWINSZ, &size))
}
