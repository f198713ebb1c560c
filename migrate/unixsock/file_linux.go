package unixsock

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// An Access says who may connect to a socket by its file: who may write it.
type Access struct {
	Mode uint32 // permissions, as of chmod(2)
	UID  uint32
	GID  uint32
	ACL  string // as the file system tells it (acl(5)); empty: there is none beside the mode
}

// aclName is the attribute of a file that holds its access control list (include/uapi/linux/xattr.h).
const aclName = "system.posix_acl_access"

// aclOf reads that of the file behind a path.
func aclOf(path string) (string, error) {
	value := make([]byte, 64<<10) // XATTR_SIZE_MAX
	n, err := unix.Getxattr(path, aclName, value)
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EOPNOTSUPP) {
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("reading the access control list of a unix socket file: %w", err)
	}
	return string(value[:n]), nil
}

// setACL gives a file its list, or takes away what it has from its directory.
func setACL(path, acl string) error {
	if acl != "" {
		return unix.Lsetxattr(path, aclName, []byte(acl), 0)
	}
	err := unix.Lremovexattr(path, aclName)
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EOPNOTSUPP) {
		return nil
	}
	return err
}

// A File is what bind(2) made of a path.
type File struct {
	// Path leads to it, whatever the socket's name says: the file may have been
	// renamed, and a relative name is of a directory that the program may have left.
	// It is empty if there is no such path for this process: the file was removed,
	// say, or another one put in its place.
	Path          string
	Device, Inode uint64 // of stat(2)
	// OtherLinks counts the file's hard links besides Path. Clients may connect by those too.
	OtherLinks uint64
	Access
}

// FileOf looks at the file of a socket, also of one that was accepted, whose file
// is its listener's. It needs CAP_NET_ADMIN. Without a file (an abstract name, or
// none) the error is fs.ErrNotExist.
func FileOf(fd int) (File, error) {
	// A descriptor with O_PATH of the very dentry (unix_open_file, net/unix/af_unix.c).
	file, err := unix.IoctlRetInt(fd, SIOCUNIXFILE)
	if err != nil {
		return File{}, fmt.Errorf("opening the file of a unix socket: %w", err)
	}
	defer unix.Close(file)
	var st unix.Stat_t
	if err := unix.Fstat(file, &st); err != nil {
		return File{}, fmt.Errorf("inspecting a unix socket file: %w", err)
	}
	f := File{Device: st.Dev, Inode: st.Ino, Access: Access{Mode: st.Mode & 0o7777, UID: st.Uid, GID: st.Gid}}
	if f.ACL, err = aclOf(fmt.Sprintf("/proc/self/fd/%d", file)); err != nil {
		return File{}, err
	}
	// Of a removed one the link says so behind the path, of one in another mount
	// namespace it tells the path there (d_path, fs/d_path.c): only trying tells.
	path, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", file))
	if err != nil {
		return File{}, fmt.Errorf("resolving the path of a unix socket file: %w", err)
	}
	for _, path := range []string{path, strings.TrimSuffix(path, " (deleted)")} { // and was put back: see Staged.Withdraw
		if reaches, err := Reaches(path, f.Device, f.Inode); err == nil && reaches {
			f.Path = path
			break
		}
	}
	if f.OtherLinks = st.Nlink; f.Path == "" && st.Nlink > 0 {
		if f.Path, err = findLink(filepath.Dir(path), f.Device, f.Inode); err != nil {
			return File{}, fmt.Errorf("searching for a link to unix socket file %s: %w", path, err)
		}
	}
	if f.Path != "" && f.OtherLinks > 0 {
		f.OtherLinks--
	}
	return f, nil
}

// findLink returns a hard link to a socket's file in a directory or its ancestors, or "". Programs such as
// supervisord and ssh bind a temporary name, link the final one and remove the first, which the kernel keeps reporting.
func findLink(dir string, device, inode uint64) (string, error) {
	for ; filepath.IsAbs(dir); dir = filepath.Dir(dir) {
		entries, err := os.ReadDir(dir)
		if err != nil && !leadsNowhere(err) {
			return "", err
		}
		for _, entry := range entries {
			if entry.Type() != os.ModeSocket {
				continue
			}
			path := filepath.Join(dir, entry.Name())
			if reaches, err := Reaches(path, device, inode); err != nil || reaches {
				return path, err
			}
		}
		if dir == "/" {
			break
		}
	}
	return "", nil
}

// Reaches reports whether a path leads to this file of a socket at present, as
// connect(2) takes it, which follows links (unix_find_bsd, net/unix/af_unix.c).
func Reaches(path string, device, inode uint64) (bool, error) {
	var st unix.Stat_t
	err := unix.Stat(path, &st)
	switch {
	case leadsNowhere(err) || errors.Is(err, unix.ELOOP):
		return false, nil
	case err != nil:
		return false, fmt.Errorf("resolving %s: %w", path, err)
	}
	return isSocket(&st, device, inode), nil
}

// RemoveIfSame removes a socket's file, but not another one that has come to
// stand in its place. No call removes a file by what it is: one that is renamed
// to the path between the look and the removal goes. While the socket is open no
// other file gets its inode; on a file system of another host (NFS) it may.
func RemoveIfSame(path string, device, inode uint64) error {
	dir, base := filepath.Split(path)
	if dir == "" {
		dir = "."
	}
	wrap := func(err error) error {
		if err == nil || leadsNowhere(err) {
			return nil // as it is to be
		}
		return fmt.Errorf("removing the socket %s: %w", path, err)
	}
	parent, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return wrap(err)
	}
	defer unix.Close(parent)
	var st unix.Stat_t
	if err := unix.Fstatat(parent, base, &st, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return wrap(err)
	}
	if !isSocket(&st, device, inode) {
		return nil
	}
	return wrap(unix.Unlinkat(parent, base, 0))
}

// RemoveIfDead does that for the file of a socket that is closed, whose inode another one's may have got since: it stays if a socket
// of this machine is bound to it.
func RemoveIfDead(path string, device, inode uint64) error {
	file, err := os.OpenFile(path, unix.O_PATH|unix.O_NOFOLLOW, 0) // and keeps the inode from others
	if leadsNowhere(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("removing a socket: %w", err)
	}
	defer file.Close()
	if dead, err := isDead(file, device, inode); !dead {
		return err
	}
	return RemoveIfSame(path, device, inode)
}

// isDead reports whether a file is that of this socket, and nobody is bound to it. A datagram socket asks: a listener does not hear
// of it, and only where there is nobody it is refused (unix_find_bsd, net/unix/af_unix.c).
func isDead(file *os.File, device, inode uint64) (bool, error) {
	var st unix.Stat_t
	if err := unix.Fstat(int(file.Fd()), &st); err != nil {
		return false, &os.PathError{Op: "stat", Path: file.Name(), Err: err}
	}
	if !isSocket(&st, device, inode) {
		return false, nil
	}
	probe, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false, fmt.Errorf("checking whether socket %s is in use: %w", file.Name(), err)
	}
	defer unix.Close(probe)
	return errors.Is(connectTo(probe, fmt.Appendf(nil, "/proc/self/fd/%d", file.Fd())), unix.ECONNREFUSED), nil
}

func leadsNowhere(err error) bool {
	return errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR)
}

func isSocket(st *unix.Stat_t, device, inode uint64) bool {
	return st.Mode&unix.S_IFMT == unix.S_IFSOCK && st.Dev == device && st.Ino == inode
}
