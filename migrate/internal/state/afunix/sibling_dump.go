package afunix

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/osthread"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/unixsock"
)

// A sibling is another container that migrates in the same freeze. Each engine dumps its own end of a connection between them.

// siblingFiles maps the /proc links of the siblings' descriptors to a holder. It is filled on first use.
var siblingFiles = kind.PerImage(func() *map[string]kind.Place { return new(map[string]kind.Place) })

// duplicateFromSibling returns -1 if no sibling has the socket.
func duplicateFromSibling(d *kind.TreeDump, inode uint32) (int, error) {
	files := siblingFiles(d)
	if *files == nil {
		pids, err := d.Siblings()
		if err != nil {
			return -1, err
		}
		*files = make(map[string]kind.Place)
		for _, pid := range pids {
			links, err := procfs.Process{PID: pid}.FDLinks()
			if procfs.UnlessGone(err) != nil {
				return -1, err
			}
			for _, l := range links {
				(*files)[l.Target] = kind.Place{PID: pid, FD: l.FD}
			}
		}
	}
	holder, found := (*files)[fmt.Sprintf("socket:[%d]", inode)]
	if !found {
		return -1, nil
	}
	fd, err := holder.Duplicate()
	if errors.Is(err, unix.EBADF) || errors.Is(err, unix.ESRCH) { // a sibling runs during preflight, and once it has asked for another attempt
		return -1, nil
	} else if err != nil {
		return -1, err
	}
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil || st.Ino != uint64(inode) {
		return -1, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}

// lookAnywhere is [unixsock.Look] in the socket's own network namespace. Both ends of a connection belong to the client's.
func lookAnywhere(fd int, inode uint32) (state unixsock.State, err error) {
	if state, err = unixsock.Look(inode); !errors.Is(err, fs.ErrNotExist) {
		return state, err
	}
	namespace, err := unix.IoctlRetInt(fd, unix.SIOCGSKNS)
	if err != nil {
		return state, fmt.Errorf("finding the network namespace of a unix socket: %w", err)
	}
	defer unix.Close(namespace)
	err = osthread.Do(func() (err error) {
		if err = os.NewSyscallError("setns", unix.Setns(namespace, unix.CLONE_NEWNET)); err == nil {
			state, err = unixsock.Look(inode)
		}
		return err
	})
	return state, err
}

// lookOwn returns [fs.ErrNotExist] for a socket of another network namespace, unless it may be a connection with a sibling.
func lookOwn(d *kind.TreeDump, fd int, inode uint32) (unixsock.State, error) {
	state, err := unixsock.Look(inode)
	if d.Siblings == nil || !errors.Is(err, fs.ErrNotExist) {
		return state, err
	}
	if state, err = lookAnywhere(fd, inode); err == nil && (state.Type == unix.SOCK_DGRAM || state.Status != unixsock.Connected) {
		err = fs.ErrNotExist
	}
	return state, err
}

// connectSibling reports whether a sibling has the peer of a socket. An inventory does not record that, so that earlier releases can read it.
func connectSibling(d *kind.TreeDump, e unixSocketFound) (found bool, err error) {
	if d.Siblings == nil {
		return false, nil
	}
	fd, err := duplicateFromSibling(d, e.state.Peer)
	if fd < 0 {
		return false, err
	}
	defer unix.Close(fd)
	s := &d.Image.Sockets[e.index]
	peer, err := lookAnywhere(fd, e.state.Peer)
	switch {
	case err != nil || s.Type == unix.SOCK_DGRAM && peer.HasPeer:
		return false, err
	case d.Inspect:
		return true, nil
	case s.Type == unix.SOCK_DGRAM:
		if s.Sibling = (&image.Sibling{Name: peer.Name}); peer.HasFile {
			s.Sibling.ID, err = fileInode(fd)
		}
		return true, err
	}
	seen, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil {
		return false, os.NewSyscallError("getsockopt", err)
	}
	// The accepted end has its listener's name. A client has none, or a short automatic one.
	creates := cmp.Or(cmp.Compare(len(s.Name), len(peer.Name)), cmp.Compare(e.state.Inode, peer.Inode)) > 0
	if s.Sibling = (&image.Sibling{ID: uint64(min(e.state.Inode, peer.Inode)), Creates: creates, UID: seen.Uid, GID: seen.Gid}); s.Accepted && !creates {
		d.Block(migrate.CodeDescriptor, "make the program close it before the migration", "%v (%s) was accepted at an abstract name from a named socket of another container", e.file, e.file.Link)
	}
	return true, nil
}

// fileInode returns that of a socket's file, which may be in another mount namespace.
func fileInode(fd int) (uint64, error) {
	path, release, err := unixsock.Address(fd)
	if err != nil {
		return 0, err
	}
	defer release()
	var st unix.Stat_t
	err = unix.Stat(string(path), &st)
	return st.Ino, err
}

// isHeldOutside reports a socket that a process outside the group is known to have.
func isHeldOutside(d *kind.TreeDump, inode uint32) bool {
	siblings, err := d.Siblings()
	return err != nil || d.PeerOf(inode) != 0 && !slices.Contains(siblings, d.PeerOf(inode))
}

// awaitSibling is for a connection that a running sibling may be opening or closing. It reports false if that blocks the migration.
func awaitSibling(d *kind.TreeDump, o *kind.OpenFile) (bool, error) {
	switch {
	case d.Siblings != nil && d.Inspect:
		return true, nil
	case d.Siblings == nil || d.Last:
		return false, nil
	}
	return true, fmt.Errorf("%w: %v is a unix connection that is being opened or closed", kind.ErrTryAgain, o)
}

// backlogged has the inodes of the listeners in which connections have waited during an attempt at the freeze.
var backlogged = kind.PerMigration(kind.Zero[[]uint32])

// WasBacklogged reports whether there is such a listener.
func WasBacklogged(d *kind.TreeDump) bool { return len(*backlogged(d)) > 0 }

// IsBacklogged reports whether a connection waits in one of them. The dump decides; this only helps to choose its moment.
func IsBacklogged(d *kind.TreeDump) bool {
	return slices.ContainsFunc(*backlogged(d), func(inode uint32) bool {
		state, err := unixsock.Look(inode)
		return err == nil && state.Waiting > 0
	})
}
