package afunix

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/unixsock"
	"github.com/pagurus-project/pagurus/parasite"
)

// A unix socket whose other end stays behind cannot keep it. The system's log remembers nothing that a program relies on, nor does
// whoever takes datagrams by a name: the new host's will do. Other connections are in the way, unless they may end.

// journalStream is where the standard output of a service of systemd leads (systemd-journald.service(8), "Stream logging").
const journalStream = "/run/systemd/journal/stdout"

// isLogger reports such another end. Those of a root of their own have longer paths.
func isLogger(other *unixsock.State) bool {
	name := string(other.Name)
	if other.Type == unix.SOCK_DGRAM {
		return isAbstract(other.Name) || strings.HasPrefix(name, "/")
	}
	return strings.HasPrefix(name, "/") && (strings.HasSuffix(name, "/dev/log") || strings.HasSuffix(name, journalStream))
}

// connectOutside decides about a socket whose other end is not in the image.
func connectOutside(d *kind.TreeDump, e unixSocketFound) error {
	if d.Inspect && d.Siblings != nil { // the inventory may record no peer
		d.Image.Sockets[e.index].Accepted = false
	}
	if found, err := connectSibling(d, e); found || err != nil {
		return err
	}
	other, err := unixsock.Look(e.state.Peer)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	policy, hint := d.UnixSockets, d.WithHint(d.PeerOf(e.state.Peer))+"close the connection first, or use --unix-sockets close if the program can reconnect"
	if policy == "" && (d.Consent.Has(migrate.CodeOutsideEnd) || slices.Contains(d.Reconnects, string(other.Name))) {
		policy = migrate.OutsideClose
	}
	switch {
	case isLogger(&other):
		policy, hint = cmp.Or(d.Syslog, migrate.OutsideReconnect), "use --syslog reconnect to connect it to the same socket on the destination"
	case mayBePassed(d, e.state.Peer):
		dumpedSockets(d).loose = append(dumpedSockets(d).loose, e)
		return nil
	case policy != migrate.OutsideClose && d.Siblings != nil && !isHeldOutside(d, e.state.Peer):
		if waits, err := awaitSibling(d, e.file); waits {
			return err
		}
	}
	s := &d.Image.Sockets[e.index]
	what := fmt.Sprintf("%v (%s) is connected to a socket of another process%s", e.file, e.file.Link, ownerOf(d, e.state.Peer))
	if name := cmp.Or(printable(other.Name), printable(s.Name)); name != "" {
		what += " at " + name
	}
	switch policy {
	case migrate.OutsideReconnect:
		s.ToName = other.Name
		d.Warn(migrate.CodeRecreated, "no action needed", "%s; it will be reconnected to the socket with that name on the destination", what)
	case migrate.OutsideClose:
		s.Ended = true
		d.Warn(migrate.CodeLost, "", "%s; the connection will be closed, and data that the peer sends during the freeze will be lost", what)
	default:
		d.Block(migrate.CodeOutsideEnd, hint, "%s", what)
	}
	return nil
}

// ownerOf names who has a socket outside the tree, in parentheses, if that is known.
func ownerOf(d *kind.TreeDump, inode uint32) string {
	if d.Sharing == nil {
		return ""
	}
	for _, h := range d.Sharing.FDs[fmt.Sprintf("socket:[%d]", inode)] {
		if stat, err := (procfs.Process{PID: h.PID}).Stat(); err == nil {
			return fmt.Sprintf(" (%d, %s)", h.PID, stat.Command)
		}
	}
	return ""
}

// reconnectStream connects a new socket to this host's log, in the name of the first process that has it: the log asks who that is.
func reconnectStream(r *kind.TreeRestore, index image.Index) error {
	name, fd, p := r.Image.Sockets[index].ToName, restoredSockets(r).sockets[index], &r.Image.Processes[0]
	if held := kind.HeldFiles(r.Image, func(f *image.File) bool { return f.Kind == image.FileSocket && f.Socket == index }); len(held) > 0 {
		p = kind.MemberOf(r.Image, held[0].PID)
	}
	if err := unix.SetNonblock(fd, true); err != nil { // a log that hangs is not waited for
		return err
	}
	t := &p.Threads[0]
	err := callAs(r, kind.Peer{PID: p.PID, UID: t.Credentials.UIDs[1], GID: t.Credentials.GIDs[1]}, []int{fd}, func(b *parasite.Batch) {
		addConnect(b, name)
		if bytes.HasSuffix(name, []byte(journalStream)) {
			// Identifier, unit, priority, whether lines may tell their own, three kinds of forwarding (sd_journal_stream_fd(3)). What
			// was said at first nobody knows any more: these are the defaults of systemd.exec(5).
			header := strings.ReplaceAll(t.Name, "\n", " ") + "\n\n6\n1\n0\n0\n0\n"
			b.Call(unix.SYS_SENDTO, 1, b.String(header), uintptr(len(header)), unix.MSG_NOSIGNAL, 0, 0)
		}
	})
	if err != nil {
		return fmt.Errorf("connecting to %s: %w", name, err)
	}
	return unix.SetNonblock(fd, false)
}
