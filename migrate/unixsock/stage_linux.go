package unixsock

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// stagePrefix begins the name of each staging directory.
const stagePrefix = ".pagurus-"

// A Staged says how a socket gets its name, and what there is to be undone. It is
// plain data; paths are bytes, as they need not be text that JSON can hold.
type Staged struct {
	Name []byte `json:"name,omitempty" cbor:"name,omitempty"` // as of State.Name
	// Dir is the directory in which Stage is made. Without it there is no file: the
	// name is abstract, or none.
	Dir   []byte `json:"dir,omitempty" cbor:"dir,omitempty"`
	Stage string `json:"stage,omitempty" cbor:"stage,omitempty"`
	// Base is what Publish calls the file, in Dir. Without it the file is removed
	// by Bind already.
	Base []byte `json:"base,omitempty" cbor:"base,omitempty"`
	// Replaces are the users whose socket Publish may replace; without any, all.
	Replaces []uint32 `json:"replaces,omitempty" cbor:"replaces,omitempty"`
	// DirDevice and DirInode are of Dir, so that nobody puts another one in its place.
	DirDevice uint64 `json:"dir_device,omitempty" cbor:"dir_device,omitempty"`
	DirInode  uint64 `json:"dir_inode,omitempty" cbor:"dir_inode,omitempty"`
	// Device and Inode are of the socket's file, from Bind on.
	Device uint64 `json:"device,omitempty" cbor:"device,omitempty"`
	Inode  uint64 `json:"inode,omitempty" cbor:"inode,omitempty"`
	// Root leads to the root directory of the mount namespace in which Bind makes the file; empty: the caller's.
	Root string `json:"-" cbor:"-"`
}

// Plan says how a socket gets a name, whose file is to be where the name leads
// from the directory cwd. Nothing is made. A name that is abstract or empty needs
// no file. The error of a missing directory is fs.ErrNotExist, that of one in
// which nothing may be made unix.EROFS or fs.ErrPermission, that of a name that
// no socket can have fs.ErrInvalid.
func Plan(name []byte, cwd string) (Staged, error) {
	to := string(name)
	if !strings.HasPrefix(to, "/") {
		if !strings.HasPrefix(cwd, "/") && hasFile(name) {
			return Staged{}, planning(name, fmt.Errorf("it is relative to %q, which is not an absolute path: %w", cwd, fs.ErrInvalid))
		}
		to = cwd + "/" + to // not path.Join, which takes "link/.." for nothing
	}
	return PlanAt(name, to)
}

// PlanAt is Plan for a file that is to be elsewhere than where the name leads, as
// File.Path tells of one that was renamed, or whose program has left the
// directory.
func PlanAt(name []byte, to string) (Staged, error) {
	s := Staged{Name: slices.Clone(name)}
	if !hasFile(name) {
		return s, nil
	}
	dir, base := path.Split(to)
	if !strings.HasPrefix(dir, "/") || base == "" || base == "." || base == ".." {
		return s, planning(name, fmt.Errorf("%q is not a valid socket path: %w", to, fs.ErrInvalid))
	}
	s.Base = []byte(base)
	return s, planning(name, s.in(dir))
}

// PlanUnlinked is Plan for a name that leads to no file, or to one of another
// socket. The file is made in the directory scratch, of any file system, and
// removed at once.
func PlanUnlinked(name []byte, scratch string) (Staged, error) {
	s := Staged{Name: slices.Clone(name)}
	if !hasFile(name) {
		return s, nil
	}
	return s, planning(name, s.in(scratch))
}

func planning(name []byte, err error) error {
	if err != nil {
		return fmt.Errorf("preparing to bind a unix socket to %q: %w", name, err)
	}
	return nil
}

func hasFile(name []byte) bool { return len(name) > 0 && name[0] != 0 }

// in chooses the staging directory.
func (s *Staged) in(dir string) error {
	if _, _, err := walk(s.Name); err != nil {
		return err
	}
	fd, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("opening the directory %s: %w", dir, err)
	}
	defer unix.Close(fd)
	// The same one without links, which may lead elsewhere later.
	resolved, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", fd))
	if err != nil {
		return fmt.Errorf("resolving directory %s: %w", dir, err)
	}
	var st, again unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return fmt.Errorf("inspecting directory %s: %w", dir, err)
	}
	if err := unix.Stat(resolved, &again); err != nil {
		return fmt.Errorf("inspecting directory %s: %w", resolved, err) // removed
	}
	if st.Dev != again.Dev || st.Ino != again.Ino {
		return fmt.Errorf("the directory %s has no path: %w", dir, fs.ErrNotExist)
	}
	if err := unix.Faccessat(unix.AT_FDCWD, resolved, unix.W_OK|unix.X_OK, unix.AT_EACCESS); err != nil {
		return fmt.Errorf("checking write access to %s: %w", resolved, err)
	}
	s.Dir, s.DirDevice, s.DirInode = []byte(resolved), st.Dev, st.Ino
	s.Stage = stagePrefix + rand.Text()
	return nil
}

// walk says which directories the way along a name needs below the root on which
// it starts, the outer ones first, and where it makes the file.
func walk(name []byte) (dirs []string, file string, err error) {
	parts := strings.Split(string(name), "/")
	last := parts[len(parts)-1]
	switch {
	case len(name) > maxNameBytes:
		return nil, "", fmt.Errorf("the name has %d bytes, more than the limit of %d: %w", len(name), maxNameBytes, fs.ErrInvalid)
	case bytes.IndexByte(name, 0) >= 0:
		return nil, "", fmt.Errorf("the path contains a NUL byte: %w", fs.ErrInvalid)
	case last == "" || last == "." || last == "..":
		return nil, "", fmt.Errorf("the path names a directory: %w", fs.ErrInvalid)
	}
	at := "."
	for _, part := range parts[:len(parts)-1] {
		switch part {
		case "", ".":
		case "..":
			at = path.Dir(at) // of the root the root
		default:
			if at = path.Join(at, part); !slices.Contains(dirs, at) {
				dirs = append(dirs, at)
			}
		}
	}
	file = path.Join(at, last)
	if slices.Contains(dirs, file) {
		// "x/../x", where x is a link: here it would have to be a directory and a socket.
		return nil, "", fmt.Errorf("the path also uses its last component as a directory: %w", errors.ErrUnsupported)
	}
	return dirs, file, nil
}

// Path is where Publish puts the file, "" if nowhere.
func (s Staged) Path() string {
	if len(s.Base) == 0 {
		return ""
	}
	return path.Join(string(s.Dir), string(s.Base))
}

// directory ends a path that is to lead to nothing else: at a named pipe OpenRoot would wait for a writer.
const directory = "/."

// open opens Dir, if it still is that.
func (s Staged) open() (*os.Root, error) {
	root, err := os.OpenRoot(s.Root + string(s.Dir) + directory)
	if err != nil {
		return nil, err
	}
	info, err := root.Stat(".")
	if err == nil {
		if st, ok := info.Sys().(*syscall.Stat_t); !ok || st.Dev != s.DirDevice || st.Ino != s.DirInode {
			err = fmt.Errorf("directory %s was replaced: %w", s.Dir, fs.ErrNotExist)
		}
	}
	if err != nil {
		return nil, errors.Join(err, root.Close())
	}
	return root, nil
}

// is reports whether a file is the socket's, as far as that is known.
func (s Staged) is(info fs.FileInfo) bool {
	if info.Mode().Type() != fs.ModeSocket {
		return false
	}
	st, ok := info.Sys().(*syscall.Stat_t)
	return s.Inode == 0 || ok && st.Dev == s.Device && st.Ino == s.Inode
}

// Discard removes what Bind has made and Publish has not used, or has kept. It can be called at
// any time, and more than once. The socket keeps its name until it is closed.
func (s Staged) Discard() error {
	if err := s.remove(); err != nil {
		return fmt.Errorf("removing the staging directory %s: %w", path.Join(string(s.Dir), s.Stage), err)
	}
	return nil
}

func (s Staged) remove() error {
	if len(s.Dir) == 0 {
		return nil
	}
	if _, err := os.Lstat(path.Join(string(s.Dir), s.Stage)); leadsNowhere(err) {
		return nil // and who watches Dir hears nothing
	}
	root, err := os.OpenRoot(string(s.Dir) + directory)
	if leadsNowhere(err) {
		return nil
	}
	if err != nil {
		return err
	}
	defer root.Close()
	stage, err := s.enter(root)
	if leadsNowhere(err) || errors.Is(err, errNotMade) {
		return nil
	}
	if err != nil {
		return err
	}
	defer stage.Close()
	if err := s.empty(stage); err != nil {
		return err
	}
	return root.Remove(s.Stage)
}

// empty removes what Bind and Publish make in the staging directory, and nothing else: that may be another one of root's by now.
func (s Staged) empty(stage *os.Root) error {
	dirs, file, err := walk(s.Name)
	if err != nil {
		return err
	}
	if err := stage.Remove(s.Stage); err != nil && !errors.Is(err, fs.ErrNotExist) { // what Publish has kept
		return err
	}
	for _, name := range slices.Backward(append(dirs, file)) {
		if info, err := stage.Lstat(name); err == nil && (info.IsDir() || s.is(info)) {
			if err := stage.Remove(name); err != nil {
				return err
			}
		}
	}
	return nil
}
