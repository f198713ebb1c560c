package procfs

import (
	"bytes"
	"errors"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// An FDLink is an entry of /proc/PID/fd (proc_pid_fd(5)).
type FDLink struct {
	FD     int
	Path   string // of the link, by which the file can be looked at and opened anew
	Target string // what it says: a path, or a kind and an inode, as in "socket:[4711]"
}

// IsSocket reports one of any family.
func (l FDLink) IsSocket() bool { return strings.HasPrefix(l.Target, "socket:") }

// IsUnixSocket reports one that is still open, by the name of its protocol (sockfs_xattr_get, net/socket.c).
func (l FDLink) IsUnixSocket() bool {
	if !l.IsSocket() {
		return false
	}
	var name [32]byte
	_, err := unix.Getxattr(l.Path, "system.sockprotoname", name[:])
	return err == nil && bytes.HasPrefix(name[:], []byte("UNIX"))
}

// FDLinks reads them in ascending order. What a running process closes meanwhile is left out, and so is a path too long to be told.
//
// This is the way to look at the descriptors of a process that runs. Whoever looks has a reference to the open file,
// and epoll(7) goes on reporting a file that the program has closed until the last of those is gone. To read a link has it for
// a few instructions (proc_fd_link, fs/proc/fd.c); fdinfo, a DescriptorReader and pidfd_getfd(2) for long enough to be noticed.
func (p Process) FDLinks() ([]FDLink, error) {
	fds, err := p.FDs()
	if err != nil {
		return nil, err
	}
	all, dir := make([]FDLink, 0, len(fds)), p.Path("")
	for _, fd := range fds {
		name := "fd/" + strconv.Itoa(fd)
		switch target, err := get(dir+name, name, os.Readlink); {
		case err == nil:
			all = append(all, FDLink{fd, dir + name, target})
		case errors.Is(err, ErrGone):
			return nil, err
		}
	}
	return all, nil
}
