package systemd

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
)

// A runFile is a small file, link or directory that the agent recreates on the destination.
type runFile struct {
	Path           string
	Mode, UID, GID uint32
	Size           int64  `json:"-"`
	Modified       int64  `json:",omitempty"` // Unix nanoseconds
	Target         string `json:",omitempty"`
	Content        []byte `json:",omitempty"`
	Open           bool   `json:",omitempty"` // the engine carries it
	Own            bool   `json:",omitempty"` // no other service needs it on the source
}

func (f *runFile) isDir() bool { return f.Mode&unix.S_IFMT == unix.S_IFDIR }

func statRunFile(path string) (f runFile, st unix.Stat_t, err error) {
	if err := unix.Lstat(path, &st); err != nil {
		return f, st, &os.PathError{Op: "lstat", Path: path, Err: err}
	}
	f = runFile{Path: path, Mode: st.Mode, UID: st.Uid, GID: st.Gid, Modified: st.Mtim.Nano()}
	switch st.Mode & unix.S_IFMT {
	case unix.S_IFLNK:
		f.Target, err = os.Readlink(path)
	case unix.S_IFREG:
		f.Size = st.Size
	}
	return f, st, err
}

// inParent calls do with the file's open directory. It follows no link, since the service's user may own the directories.
func (f *runFile) inParent(do func(dir int, name string) error) error {
	how := unix.OpenHow{Flags: unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS}
	dir, err := unix.Openat2(unix.AT_FDCWD, filepath.Dir(f.Path), &how)
	if err != nil {
		return &os.PathError{Op: "open", Path: filepath.Dir(f.Path), Err: err}
	}
	defer unix.Close(dir)
	return do(dir, filepath.Base(f.Path))
}

// install creates a directory unless it exists, or replaces a file or link.
func (f *runFile) install() error {
	if f.Open || f.isDir() && command.Exists(f.Path) {
		return nil
	}
	return f.inParent(func(dir int, name string) (err error) {
		flags := unix.O_WRONLY | unix.O_CREAT | unix.O_EXCL
		if f.isDir() {
			flags, err = unix.O_RDONLY|unix.O_DIRECTORY, unix.Mkdirat(dir, name, 0o700)
		} else if err = unix.Unlinkat(dir, name, 0); errors.Is(err, fs.ErrNotExist) {
			err = nil
		}
		if err != nil {
			return err
		}
		if f.Target != "" {
			return errors.Join(unix.Symlinkat(f.Target, dir, name), unix.Fchownat(dir, name, int(f.UID), int(f.GID), unix.AT_SYMLINK_NOFOLLOW))
		}
		fd, err := unix.Openat(dir, name, flags|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0o600)
		if err != nil {
			return err
		}
		file := os.NewFile(uintptr(fd), f.Path)
		if !f.isDir() {
			_, err = file.Write(f.Content)
		}
		modified := unix.NsecToTimeval(f.Modified)
		return errors.Join(err, unix.Fchown(fd, int(f.UID), int(f.GID)), unix.Fchmod(fd, f.Mode&0o7777), unix.Futimes(fd, []unix.Timeval{modified, modified}), file.Close())
	})
}

// needDirectory has a directory and its parents created on the destination before the placeholder starts.
// A sandbox makes a path writable only if it exists by then.
func (d *description) needDirectory(dir string) error {
	if dir == "/" || slices.ContainsFunc(d.spec.Directories, func(f runFile) bool { return f.Path == dir }) {
		return nil
	}
	if err := d.needDirectory(filepath.Dir(dir)); err != nil {
		return err
	}
	f, _, err := statRunFile(dir)
	if err == nil {
		d.spec.Directories = append(d.spec.Directories, f)
	}
	return ignoreMissing(err)
}

// missingDirectories returns the directories that Prepare or systemd would create for a service, outer ones first.
func missingDirectories(p properties, needed []runFile) (missing []sandbox.Volume) {
	var paths []string
	for _, f := range needed {
		paths = append(paths, f.Path)
	}
	for _, setting := range []string{"StateDirectory", "CacheDirectory", "LogsDirectory", "RuntimeDirectory", "ConfigurationDirectory"} {
		base := directorySettings[setting]
		for _, dir := range p.directories(setting) {
			for ; strings.HasPrefix(dir, base+"/"); dir = filepath.Dir(dir) {
				if paths = append(paths, dir); p["DynamicUser"] == "yes" {
					paths = append(paths, base+"/private", base+"/private"+strings.TrimPrefix(dir, base))
				}
			}
		}
	}
	slices.Sort(paths)
	for _, path := range slices.DeleteFunc(slices.Compact(paths), command.Exists) {
		missing = append(missing, sandbox.Volume{Path: path})
	}
	return missing
}

// removeDirectories removes those that are still empty, and systemd's links to them.
func removeDirectories(created []sandbox.Volume) {
	for _, v := range slices.Backward(created) {
		if info, err := os.Lstat(v.Path); err == nil && !info.Mode().IsRegular() {
			_ = os.Remove(v.Path) // another process may use it by now
		}
	}
}

// since returns when a service began to start, in Unix nanoseconds. File times lag behind the clock.
func (p properties) since() int64 {
	var now unix.Timespec
	started, err := strconv.ParseInt(p["InactiveExitTimestampMonotonic"], 10, 64)
	if err != nil || unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) != nil {
		return 0 // then every file counts
	}
	const lag = 50 * time.Millisecond
	return time.Now().Add(time.Duration(started*1000-now.Nano()) - lag).UnixNano()
}
