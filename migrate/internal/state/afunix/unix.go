package afunix

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
	"github.com/pagurus-project/pagurus/migrate/rights"
	"github.com/pagurus-project/pagurus/migrate/unixsock"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// UnixSocket handles a unix socket (unix(7)): one that listens, one without a connection, one of a
// connected pair both of whose ends are inside the tree or whose other end was closed, a
// datagram socket that sends to another one's name.
var UnixSocket = kind.File{
	Check: checkUnix,
	Open: func(r *kind.TreeRestore, f *image.File) (int, error) {
		fd, ok := restoredSockets(r).sockets[f.Socket]
		if !ok {
			return 0, errors.New("the message queue was not created")
		}
		if err := kind.SetStatusFlags(fd, f.Flags); err != nil {
			return 0, err
		}
		return unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	},
}

// UnixOptions are those of a unix socket that hold a value.
var UnixOptions = []OptionName{
	{unix.SOL_SOCKET, unix.SO_SNDBUF},
	{unix.SOL_SOCKET, unix.SO_RCVBUF},
	{unix.SOL_SOCKET, unix.SO_RCVLOWAT},
	{unix.SOL_SOCKET, unix.SO_PASSCRED},
	{unix.SOL_SOCKET, unix.SO_RCVTIMEO_NEW},
	{unix.SOL_SOCKET, unix.SO_SNDTIMEO_NEW},
	{unix.SOL_SOCKET, unix.SO_PEEK_OFF},
	{unix.SOL_SOCKET, unix.SO_PASSSEC},
	{unix.SOL_SOCKET, unix.SO_PRIORITY},
	{unix.SOL_SOCKET, unix.SO_MARK},
	{unix.SOL_SOCKET, unix.SO_OOBINLINE},
	{unix.SOL_SOCKET, unix.SO_TIMESTAMP},
	{unix.SOL_SOCKET, unix.SO_TIMESTAMPNS},
	{unix.SOL_SOCKET, unix.SO_TIMESTAMP_NEW},
	{unix.SOL_SOCKET, unix.SO_TIMESTAMPNS_NEW},
	{unix.SOL_SOCKET, soPassPIDFD},
}

const soPassPIDFD = 76 // SO_PASSPIDFD (Linux 6.5)

// socketDump collects the unix sockets of an image.
type socketDump struct {
	sockets  map[uint32]unixEnd
	unixEnds []unixSocketFound // those that were not connected with their other ends yet
	loose    []unixSocketFound // connections whose peers appear to be in flight
}

var dumpedSockets = kind.PerImage(func() *socketDump {
	return &socketDump{sockets: make(map[uint32]unixEnd)}
})

// DumpUnix reads one, by fd, a descriptor of ours.
func DumpUnix(d *kind.ProcessDump, o *kind.OpenFile, f *image.File, fd int, refuse func(what, hint string)) error {
	state, err := lookOwn(d.TreeDump, fd, uint32(o.Stat.Ino))
	if errors.Is(err, fs.ErrNotExist) {
		refuse("a unix socket in another network namespace", "make the program close it before the migration")
		return nil
	}
	if err != nil {
		return err
	}
	if o.In != nil && (o.In.Passed != 0 || state.Status == unixsock.Listening || !state.HasPeer || state.Type == unix.SOCK_DGRAM && len(state.Name) > 0) {
		refuse("a unix socket that no process has open and that is not a plain connection endpoint", "try again after the program has received it, or make the sender keep it open until then")
		return nil
	}
	s := image.Socket{
		Type: state.Type, Peer: image.None, To: image.None, Shutdown: state.Shutdown, Name: state.Name,
		Listens: state.Status == unixsock.Listening,
	}
	if creds, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
		s.PeerPID, s.PeerUID, s.PeerGID = int(creds.Pid), creds.Uid, creds.Gid
	}
	datagrams := state.Type == unix.SOCK_DGRAM
	wasConnected := !datagrams && s.PeerPID != 0 // and has lost its peer, if it has none
	s.Ended = !s.Listens && state.Peer == 0 && (state.HasPeer || wasConnected)
	connected := s.Ended || state.Peer != 0
	if state.HasPeer && state.Peer == 0 && !datagrams && state.Shutdown != shutReceive|shutSend {
		d.AtLast(func() error {
			if waitsForTree(d.TreeDump, state.Inode) {
				return nil
			}
			waits, err := awaitSibling(d.TreeDump, o)
			if !waits {
				d.Block(migrate.CodeOutsideEnd, "make the program close it before the migration", "%v (%s) is a connection that its peer has not accepted yet", o, o.Link)
			}
			return err
		})
		connected = false
	}
	passed, ok := o.Info.Value("scm_fds") // of Linux 5.12 and later
	passes := ok && passed != "0"
	d.Passing = d.Passing || passes
	if passes && d.Inspect {
		d.Warn(migrate.CodeDescriptor, "if one of them blocks the migration, try again after the program has received it", "%s descriptors are in flight (SCM_RIGHTS) on %v; they can only be checked during the freeze", passed, o)
	}
	if s.Backlog = int(state.Backlog); s.Listens && state.Waiting > 0 && !d.Inspect {
		*backlogged(d) = append(*backlogged(d), state.Inode)
	}
	if err := dumpUnixFile(d, &s, fd, connected && !datagrams); err != nil {
		return err
	}
	if err := dumpExceptions(d, o, &s, fd); err != nil {
		return err
	}
	filtered, err := kind.HasFilter(fd)
	if err != nil {
		return fmt.Errorf("reading its socket filter: %w", err)
	}
	if filtered {
		d.Block(migrate.CodeDescriptor, "make the program detach the filter (SO_DETACH_FILTER)", "%v is a unix socket with a filter (%s)", o, o.Link)
	}
	if s.Options, err = ReadSocketOptions(fd, UnixOptions); err != nil {
		return err
	}
	if f.Generic, err = ReadGenericOptions(fd, unix.AF_UNIX, s.Type, s.Options); err != nil {
		return err
	}
	f.Socket = len(d.Image.Sockets)
	d.Image.Sockets = append(d.Image.Sockets, s)
	dumpedSockets(d).sockets[state.Inode] = unixEnd{index: f.Socket, peer: state.Peer, pending: state.Pending}
	dumpedSockets(d).unixEnds = append(dumpedSockets(d).unixEnds, unixSocketFound{o, state, f.Socket, connected && !datagrams})
	return nil
}

// dumpExceptions looks for an error and for urgent data. Messages cannot be looked at without taking the error that is told before them.
func dumpExceptions(d *kind.ProcessDump, o *kind.OpenFile, s *image.Socket, fd int) error {
	const hint = "try again after the program has read from the socket"
	ready, err := inet.Ready(fd, unix.POLLPRI)
	if ready&unix.POLLPRI != 0 {
		d.Block(migrate.CodeDescriptor, hint, "%v is a unix socket with urgent data (MSG_OOB)", o)
	}
	if s.Reset = ready&unix.POLLERR != 0; !s.Reset || s.Type == unix.SOCK_STREAM {
		return err
	}
	waits, err := unix.IoctlGetInt(fd, unix.SIOCINQ)
	if waits > 0 || !s.Ended || s.Type == unix.SOCK_DGRAM {
		d.Block(migrate.CodeDescriptor, hint, "%v is a unix socket with a pending error", o)
	}
	return err
}

// dumpUnixFile finds out where the file of a socket is. A connection needs none: nobody
// connects to it.
func dumpUnixFile(d *kind.ProcessDump, s *image.Socket, fd int, connection bool) error {
	if connection || len(s.Name) == 0 || isAbstract(s.Name) {
		return nil
	}
	at, err := unixsock.FileOf(fd)
	if err != nil {
		return err
	}
	if at.OtherLinks > 0 {
		d.BlockUnless(d.Consent, migrate.CodeDegraded, "give the socket file a single name, in the directory where it was bound",
			"the file of unix socket %s has a further or hidden name (hard link) that would be missing on the destination", printable(s.Name))
	}
	if at.Path != "" {
		s.File = &image.SocketFile{Path: at.Path, Device: at.Device, Inode: at.Inode, Mode: at.Mode, UID: at.UID, GID: at.GID, ACL: []byte(at.ACL)}
		file.Need(d.TreeDump, filepath.Dir(at.Path))
	}
	return nil
}

// connectUnix notes who is at the other end, when all sockets of the tree are known.
func connectUnix(d *kind.TreeDump, o *kind.OpenFile, state unixsock.State, index image.Index) error {
	s := &d.Image.Sockets[index]
	peer, inside := dumpedSockets(d).sockets[state.Peer]
	switch {
	case inside && peer.index == index:
		s.ToSelf = true
		return nil
	case inside && peer.peer == state.Inode && !byName(d, index, peer.index):
		s.Peer = peer.index
		return nil
	case inside && len(d.Image.Sockets[peer.index].Name) == 0:
		d.Block(migrate.CodeDescriptor, "make the program close it before the migration", "%v (%s) has a one-way connection to an unnamed unix socket", o, o.Link)
		return nil
	case inside: // of datagrams alone
		s.To = peer.index
		return nil
	}
	return connectOutside(d, unixSocketFound{o, state, index, s.Type != unix.SOCK_DGRAM})
}

// mayBePassed reports a socket that seems to be on its way in the tree: nobody has it open. The
// queues tell, when they are read.
func mayBePassed(d *kind.TreeDump, inode uint32) bool {
	return d.Passing && d.Sharing != nil && len(d.Sharing.FDs[fmt.Sprintf("socket:[%d]", inode)]) == 0
}

// byName reports datagram sockets that were connected by their names, each to the other:
// they know no users of each other, as pairs do.
func byName(d *kind.TreeDump, a, b image.Index) bool {
	one, other := &d.Image.Sockets[a], &d.Image.Sockets[b]
	const nobody = ^uint32(0)
	return one.Type == unix.SOCK_DGRAM && len(one.Name) > 0 && len(other.Name) > 0 && (one.PeerUID == nobody || other.PeerUID == nobody)
}

// unixEnd is a socket that is in the image.
type unixEnd struct {
	index image.Index
	peer  uint32 // the inode of who it is connected to

	pending []uint32 // of a listener: those of who waits
}

// waitsForTree reports a connection that a listener of the tree has not accepted yet.
func waitsForTree(d *kind.TreeDump, inode uint32) bool {
	for _, s := range dumpedSockets(d).sockets {
		if slices.Contains(s.pending, inode) {
			return true
		}
	}
	return false
}

// isAbstract reports a name that is no path (unix(7)).
func isAbstract(name []byte) bool { return len(name) > 0 && name[0] == 0 }

// printable is a socket's name as tools show it: an abstract one begins with "@".
func printable(name []byte) string {
	if isAbstract(name) {
		return "@" + strings.ReplaceAll(string(name[1:]), "\x00", "@")
	}
	return string(name)
}

// checkUnix looks whether the socket can have its name here, and whether there is who it
// sends to.
func checkUnix(c *kind.Check, f *image.File) {
	s := &c.Image.Sockets[f.Socket]
	if len(s.ToName) > 0 {
		if err := tryUnix(s.Type, func(fd int) error { return unixsock.Connect(fd, s.ToName) }); err != nil {
			c.Block(migrate.CodeFileMissing, "start the service that listens on that socket on the destination, or use --syslog close to close the connection", "a socket sends to %s, which is unreachable on the destination: %v", printable(s.ToName), err)
		}
	}
	name, err := StageSocket(s, nil, c.Rights)
	switch {
	case errors.Is(err, rights.ErrNotHis):
		c.Block(migrate.CodeNotAllowed, migrate.HintUnlimited, "unix socket %s on the destination: %v", s.File.Path, err)
	case errors.Is(err, fs.ErrNotExist) && s.File != nil:
		dir := &image.File{Kind: image.FileDirectory, Path: filepath.Dir(s.File.Path), Identity: &image.Identity{Mode: unix.S_IFDIR}}
		file.Lack(c, dir, migrate.CodeFileMissing, "create the directory on the destination", "the directory of unix socket %s does not exist on the destination", s.File.Path)
	case err != nil:
		c.Block(migrate.CodeDescriptor, "choose another host", "cannot create a unix socket on the destination: %v", err)
	case s.File != nil:
		checkUnixFile(c, s)
	case isAbstract(s.Name):
		err := tryUnix(s.Type, func(fd int) error { return name.Bind(fd, unixsock.Access{}) })
		if errors.Is(err, unix.EADDRINUSE) {
			c.Block(migrate.CodeAddressTaken, "stop the process that uses it on the destination, or choose another host", "the abstract socket name %s is in use on the destination", printable(s.Name))
		} else if err != nil {
			c.Block(migrate.CodeDescriptor, "choose another host", "cannot create a unix socket on the destination: %v", err)
		}
	}
}

// checkUnixFile looks what is in the way of a socket's file: not that of the socket itself,
// where both hosts see it, and not one that was left over.
func checkUnixFile(c *kind.Check, s *image.Socket) {
	if same, err := unixsock.Reaches(s.File.Path, s.File.Device, s.File.Inode); err == nil && same && (c.Image == nil || !c.Image.Checkpoint) {
		return // of a checkpoint it may be the original's, who goes on
	}
	info, err := os.Lstat(s.File.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return
	}
	if err == nil && info.Mode().Type() == fs.ModeSocket {
		if used, err := inUse(s, info); err == nil && !used {
			return
		}
	}
	c.Block(migrate.CodeAddressTaken, "stop the process that uses the path on the destination and remove the file, or choose another host", "the unix socket path %s is in use on the destination", s.File.Path)
}

// inUse reports whether a socket has the file that is in the way. To connect to it would be
// noticed, so that is for those alone that are not listed: of other network namespaces, or of
// file systems of which the kernel tells another device than stat(2).
func inUse(s *image.Socket, info fs.FileInfo) (bool, error) {
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return false, errors.New("no inode information for the file")
	}
	all, err := unixsock.List()
	if err != nil {
		return false, err
	}
	if slices.ContainsFunc(all, func(s unixsock.State) bool {
		return s.HasFile && s.Device == st.Dev && s.FileInode == uint32(st.Ino)
	}) {
		return true, nil
	}
	err = tryUnix(s.Type, func(fd int) error { return unixsock.Connect(fd, []byte(s.File.Path)) })
	return !errors.Is(err, unix.ECONNREFUSED), nil
}

// tryUnix calls f with a socket for the purpose.
func tryUnix(typ int, f func(fd int) error) error {
	fd, err := unix.Socket(unix.AF_UNIX, typ|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return err
	}
	return errors.Join(f(fd), unix.Close(fd))
}

// StageSocket plans how a socket gets its name. Its directory may come along.
func StageSocket(s *image.Socket, along *stage.Stage, limit *rights.Limit) (unixsock.Staged, error) {
	if s.File == nil {
		return unixsock.PlanUnlinked(s.Name, os.TempDir())
	}
	staged, err := unixsock.PlanAt(s.Name, along.Now(s.File.Path))
	if err != nil {
		return staged, err
	}
	staged.Replaces = limit.Users()
	return staged, task.MayPlace(limit, staged)
}

// A Name is that of a socket of an image.
type Name struct {
	Socket image.Index
	Staged unixsock.Staged
	Along  bool   // its directory comes along: where that was staged there is nothing once it is in its place
	Path   []byte // of its file in the end; empty: it has none
}

func (n *Name) Withdraw() error {
	if len(n.Path) == 0 {
		return nil
	}
	path := string(n.Path)
	if n.Along {
		return unixsock.RemoveIfDead(path, n.Staged.Device, n.Staged.Inode)
	}
	if err := n.Staged.Withdraw(); err != nil {
		return err
	}
	if _, err := os.Lstat(path); err != nil {
		return fmt.Errorf("the socket file %s is missing on the destination, and also on the source if the hosts share that file system", path)
	}
	return nil
}

// IsBound reports a socket that is bound: one that was accepted only tells its listener's name.
func IsBound(s *image.Socket) bool { return len(s.Name) > 0 && !s.Accepted }

// Names plans those of an image's sockets.
func Names(m *image.Image, along *stage.Stage, limit *rights.Limit) ([]Name, error) {
	var all []Name
	for i := range m.Sockets {
		s := &m.Sockets[i]
		if !IsBound(s) {
			continue
		}
		staged, err := StageSocket(s, along, limit)
		if err != nil {
			return nil, err
		}
		name := Name{Socket: i, Staged: staged}
		if s.File != nil {
			name.Along, name.Path = along.Comes(filepath.Dir(s.File.Path)), []byte(s.File.Path)
		}
		all = append(all, name)
	}
	return all, nil
}

// SocketFiles are the files of an image's unix sockets.
func SocketFiles(m *image.Image) []image.SocketFile {
	var all []image.SocketFile
	for i := range m.Sockets {
		if f := m.Sockets[i].File; f != nil {
			all = append(all, *f)
		}
	}
	return all
}

// RemoveSocketFiles removes those that are still there, when the process runs elsewhere.
func RemoveSocketFiles(all []image.SocketFile) error {
	var errs []error
	for _, f := range all {
		errs = append(errs, unixsock.RemoveIfSame(f.Path, f.Device, f.Inode))
	}
	return errors.Join(errs...)
}

// RemoveDeadSocketFiles does that when their sockets are closed already. Where other hosts make files, theirs could not be told from these.
func RemoveDeadSocketFiles(all []image.SocketFile) error {
	var errs []error
	for _, f := range all {
		if !isShared(f.Path) {
			errs = append(errs, unixsock.RemoveIfDead(f.Path, f.Device, f.Inode))
		}
	}
	return errors.Join(errs...)
}

// isShared reports a file on a file system of a kind that several machines mount (statfs(2)), or of which that is not known.
func isShared(path string) bool {
	const gfs2, lustre, gpfs = 0x01161970, 0x0bd00bd0, 0x47504653
	kinds := []int64{
		unix.NFS_SUPER_MAGIC, unix.CIFS_SUPER_MAGIC, unix.SMB2_SUPER_MAGIC, unix.CEPH_SUPER_MAGIC, unix.FUSE_SUPER_MAGIC, unix.V9FS_MAGIC,
		unix.OCFS2_SUPER_MAGIC, gfs2, lustre, gpfs,
	}
	var st unix.Statfs_t
	return unix.Statfs(filepath.Dir(path), &st) != nil || slices.Contains(kinds, st.Type)
}
