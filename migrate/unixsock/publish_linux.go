package unixsock

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

// The file that Publish replaces is kept in the staging directory, under that directory's own name: no socket's name leads there
// but by chance.

// Publish puts the file in its place and removes the rest; if it replaces another
// socket's, it keeps that for [Staged.Withdraw], until Discard. From then on
// connections reach this socket. What is there already and no socket is left alone
// (fs.ErrExist). A second call after one that succeeded, or did so half, is no
// error; as long as Inode was not written down, any socket at the place is taken
// for that of the first one.
func (s Staged) Publish() error {
	if len(s.Base) == 0 {
		return s.Discard() // there is none
	}
	keeps, err := s.publish()
	if err == nil && !keeps {
		err = s.remove()
	}
	if err != nil {
		return fmt.Errorf("moving a unix socket file to %s: %w", s.Path(), err)
	}
	return nil
}

func (s Staged) publish() (keeps bool, err error) {
	root, err := s.open()
	if err != nil {
		return false, err
	}
	defer root.Close()
	there, err := root.Lstat(string(s.Base))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, err
	}
	stage, err := s.enter(root)
	if err == nil {
		defer stage.Close()
		err = s.put(stage, root, there)
		_, none := stage.Lstat(s.Stage)
		keeps = none == nil
	}
	if errors.Is(err, fs.ErrNotExist) && there != nil && s.is(there) {
		err = nil // by an earlier call
	}
	return keeps, err
}

// put moves the file to its place, at which there is something, or nil.
func (s Staged) put(stage, root *os.Root, there fs.FileInfo) error {
	_, file, err := walk(s.Name)
	if err != nil {
		return err
	}
	staged, err := stage.Lstat(file)
	if err != nil {
		return err
	}
	if !s.is(staged) {
		return fmt.Errorf("the staged socket %s was replaced: %w", path.Join(s.Stage, file), fs.ErrExist)
	}
	if there != nil {
		if err := s.mayReplace(there); err != nil {
			return err
		}
		_ = across(link, root, string(s.Base), stage, s.Stage) // or an earlier call has, or the file system cannot
	}
	return across(unix.Renameat, stage, file, root, string(s.Base))
}

func (s Staged) mayReplace(there fs.FileInfo) error {
	switch {
	case there.Mode().Type() != fs.ModeSocket:
		return fmt.Errorf("the existing file is not a socket: %w", fs.ErrExist)
	case len(s.Replaces) > 0 && !slices.Contains(s.Replaces, there.Sys().(*syscall.Stat_t).Uid):
		return fmt.Errorf("the existing socket belongs to another user: %w", fs.ErrExist)
	}
	return nil
}

// Withdraw undoes Publish when the socket is closed: the file that was replaced is in its place again, which on a shared file system
// is that of a socket that goes on. If none was, or the file system has made no hard link to it, nothing is. It may be repeated, and
// Discard comes after it. What somebody else has put there since stays (fs.ErrExist, if it is in the way).
func (s Staged) Withdraw() error {
	if len(s.Base) == 0 {
		return nil
	}
	if err := s.withdraw(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("restoring the original unix socket at %s: %w", s.Path(), err)
	}
	return nil
}

func (s Staged) withdraw() error {
	root, err := s.open()
	if err != nil {
		return err
	}
	defer root.Close()
	if err := RemoveIfDead(s.Path(), s.Device, s.Inode); err != nil {
		return err
	}
	stage, err := s.enter(root)
	if err != nil {
		return err
	}
	defer stage.Close()
	kept, err := stage.Lstat(s.Stage)
	if err != nil {
		return err
	}
	if err := s.mayReplace(kept); err != nil { // Publish has looked at it before it made the link
		return err
	}
	if there, err := root.Lstat(string(s.Base)); err == nil && os.SameFile(there, kept) {
		return nil
	}
	return across(link, stage, s.Stage, root, string(s.Base)) // which replaces nothing
}

// across makes a call on files in two directories that are open: no path leads from the one to the other, on which their owner
// could change something.
func across(call func(int, string, int, string) error, from *os.Root, old string, to *os.Root, name string) error {
	oldDir, err := from.Open(path.Dir(old))
	if err != nil {
		return err
	}
	defer oldDir.Close()
	dir, err := to.Open(path.Dir(name))
	if err != nil {
		return err
	}
	defer dir.Close()
	return call(int(oldDir.Fd()), path.Base(old), int(dir.Fd()), path.Base(name))
}

func link(from int, old string, to int, name string) error {
	return unix.Linkat(from, old, to, name, 0)
}
