package systemd

import (
	"bytes"
	"errors"
	"io/fs"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// A program that closes its files between requests leaves few traces of its data directory. The
// functions here find it by the paths that the service mentions, and by the directories that its user owns.

// absolutePath finds the paths in a command line, an environment or a configuration file.
var absolutePath = regexp.MustCompile(`(?:^|[\s=:,;<>'"]|\s-\w|sqlite:///|file://)(/[^/\s=:,;<>'"$*?(){}|&][^\s=:,;<>'"$*?(){}|&]*)`)

func pathsIn(text string) (paths []string) {
	for _, m := range absolutePath.FindAllStringSubmatch(text, -1) {
		paths = appendNew(paths, filepath.Clean(m[1]))
	}
	return paths
}

// namedPaths returns the paths in the service's start command and environment.
func (p properties) namedPaths() []string { return pathsIn(p["ExecStart"] + " " + p["Environment"]) }

var sessionVariable = regexp.MustCompile(`^(PATH|HOME|PWD|OLDPWD|SHELL|[A-Z]+S?_DIRECTORY)=`)

// givenPaths adds those that the main process has received, as from an EnvironmentFile=.
func (d *description) givenPaths() ([]string, error) {
	main := procfs.Process{PID: d.PID}
	arguments, err1 := main.Read("cmdline")
	environment, err2 := main.Read("environ")
	words := slices.DeleteFunc(strings.Split(string(arguments)+"\x00"+string(environment), "\x00"), sessionVariable.MatchString)
	return appendNew(d.unit.namedPaths(), pathsIn(strings.Join(words, " "))...), errors.Join(err1, err2)
}

const maxConfiguration = 256 << 10

var comment = regexp.MustCompile(`(?m)(^|\s)(#|;|//\s).*`)

// configuredPaths returns the paths in the scripts and configuration files that are given to the service or named after it.
func (s *dataSearch) configuredPaths(given []string) (paths []string, err error) {
	files := slices.Clone(given)
	for _, name := range s.names() {
		for _, pattern := range []string{"/etc/%.*", "/etc/%/*", "/etc/%/*.d/*", "/etc/%/*-enabled/*", "/etc/default/%"} {
			found, _ := filepath.Glob(strings.Replace(pattern, "%", name, 1)) // a name that is no valid pattern has no files
			files = appendNew(files, found...)
		}
	}
	for _, file := range files {
		var st unix.Stat_t
		file, err := filepath.EvalSymlinks(file)
		if err != nil || within([]string{"/proc", "/sys", "/dev", "/var/log"}, file) || within([]string{"/usr"}, file) && !within([]string{"/usr/local"}, file) ||
			s.procs.open[file] && s.covered(file) || unix.Stat(file, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFREG || st.Size > maxConfiguration {
			continue
		}
		text, err := readRegular(file, maxConfiguration)
		if err != nil && ignoreMissing(err) != nil && !errors.Is(err, unix.EWOULDBLOCK) {
			return nil, err
		}
		if bytes.IndexByte(text, 0) < 0 {
			paths = appendNew(paths, pathsIn(comment.ReplaceAllString(string(text), ""))...)
		}
	}
	return paths, nil
}

// addConfigured is more reluctant than addUsed, because a configuration also names other programs' directories.
func (s *dataSearch) addConfigured(given []string) error {
	paths, err := s.configuredPaths(given)
	for _, path := range paths {
		path, st, resolveErr := s.resolve(path)
		switch err = errors.Join(err, resolveErr); {
		case path == "" || s.containsOwn(path):
		case !isDir(&st):
			err = errors.Join(err, s.compareFile(path, &st))
		case s.exclusive(st.Uid):
			err = errors.Join(err, s.claim(path))
		case s.writableByUser(&st) && st.Mode&unix.S_ISVTX == 0:
			err = errors.Join(err, s.compare(path, path, 0))
		default:
			err = errors.Join(err, s.addBelow(path))
		}
	}
	return err
}

// addBesideScripts is for a program that keeps its data beside its code.
func (s *dataSearch) addBesideScripts(given []string) (err error) {
	for _, path := range given {
		file, st, resolveErr := s.resolve(path)
		if err = errors.Join(err, resolveErr); file != "" && !isDir(&st) && !fhs.IsCommon(filepath.Dir(file)) {
			err = errors.Join(err, s.addBelow(filepath.Dir(file)))
		}
	}
	return err
}

// addBelow searches a directory that is not the service's, such as a web application's code, for those that the
// service writes to. Root can write anywhere, so for root only a change since the start counts.
func (s *dataSearch) addBelow(top string) error {
	err := s.search(top, func(dir string, st *unix.Stat_t) (bool, error) {
		switch {
		case s.exclusive(st.Uid):
			return true, s.claim(dir)
		case s.writableByUser(st) && st.Mode&unix.S_ISVTX == 0:
			return true, s.compare(dir, dir, 0)
		}
		return false, nil
	})
	if err == nil && slices.Contains(s.procs.uids, 0) {
		err = s.compare(top, top, s.unit.since())
	}
	return err
}

var remoteType = regexp.MustCompile(`^(autofs|nfs|cifs|smb|ceph|fuse|9p|lustre|gpfs)`)

// addOwned compares the directories in the usual places that the service's user owns, and has written to since the start.
func (s *dataSearch) addOwned() (err error) {
	var tops []string
	for _, uid := range s.procs.uids {
		if u, err := user.LookupId(strconv.Itoa(int(uid))); err == nil && s.exclusive(uid) { // findAccounts reports an error
			tops = appendNew(tops, "/var/lib", "/var/spool", "/var/opt", "/srv", "/opt", "/data", filepath.Clean(u.HomeDir))
		}
	}
	for _, top := range slices.DeleteFunc(tops, func(dir string) bool { return dir == "/" || !filepath.IsAbs(dir) }) {
		err = errors.Join(err, s.search(top, func(dir string, st *unix.Stat_t) (bool, error) {
			if !s.exclusive(st.Uid) {
				return false, nil
			}
			return true, s.compare(dir, dir, s.unit.since())
		}))
	}
	return err
}

// search offers the local directories near a top to take, outer ones first. It skips those below one that is taken.
func (s *dataSearch) search(top string, take func(dir string, st *unix.Stat_t) (taken bool, err error)) error {
	return walk(top, 3, func(path string, e fs.DirEntry) error {
		if !e.IsDir() {
			return nil
		}
		if m := s.mounts.At(path); m != nil && remoteType.MatchString(m.FSType) || s.covered(path) || hostSpecific.MatchString(e.Name()) {
			return fs.SkipDir
		}
		dir, st, err := s.resolve(path)
		if dir == "" || s.containsOwn(dir) {
			return err
		}
		if taken, err := take(dir, &st); !taken || err != nil {
			return err
		}
		return fs.SkipDir
	})
}
