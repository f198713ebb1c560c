package systemd

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// A directory belongs to a service, and is carried, if no other running service uses it and
//
//  1. it is a StateDirectory= or a CacheDirectory=; or
//  2. the service works in it or names it (mentions_linux.go), and it is owned by the service's dedicated user or named after the service; or
//  3. a link in such a directory leads to it, and it has the same owner, as a PostgreSQL tablespace; or
//  4. it is in /var/lib/NAME or /var/spool/NAME, and the service's unprivileged processes can write to it.
//
// Any other directory that the service works in or names, and can write to, is compared between the hosts (unclear_linux.go).

// notData are the trees of the kernel, programs, configuration, logs and run-time files.
var notData = []string{"/proc", "/sys", "/dev", "/boot", "/usr", "/etc", "/run", "/var/log"}

func within(dirs []string, path string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return sandbox.Below(dir, path) })
}

// A dataSearch classifies the directories of one service.
type dataSearch struct {
	*description
	root string // leads to the service's view of the files
	own  []string
}

// view returns the path by which the agent sees the service's mounts. It cannot if the main process has changed its root.
func (d *description) view() (string, error) {
	main := procfs.Process{PID: d.PID}
	if root, err := main.Link("root"); err != nil || root != "/" {
		return "", err
	}
	return main.Path("root"), nil
}

func (d *description) findData(context.Context) (err error) {
	s := &dataSearch{description: d}
	if s.root, err = d.view(); err != nil {
		return err
	}
	given, err := d.givenPaths()
	if err := errors.Join(err, s.addDeclared(), s.addUsed(given), s.addConfigured(given), s.addBesideScripts(given), s.addLinked(), s.addNamed(), s.addOwned()); err != nil {
		return err
	}
	for _, dir := range s.own {
		if !slices.ContainsFunc(s.own, func(outer string) bool { return outer != dir && sandbox.Below(outer, dir) }) {
			d.Carried, d.spec.Volumes = append(d.Carried, dir), append(d.spec.Volumes, sandbox.Volume{Path: dir})
			err = errors.Join(err, d.needDirectory(dir))
		}
	}
	d.spec.Unclear = slices.DeleteFunc(d.spec.Unclear, func(u sample) bool { return within(d.Carried, u.Path) })
	if d.options.AllowDegraded {
		for _, u := range d.spec.Unclear {
			d.Warn(migrate.CodeLost, "add "+migrate.CarryDirectoryFlag(u.Path), "%s can write to %s, which stays on the source", d.Name, u.Path)
		}
		d.spec.Unclear = nil
	}
	return err
}

// covered reports a path that migrates already.
func (s *dataSearch) covered(path string) bool {
	return within(slices.Concat(s.own, s.options.CarryDirectories, s.Layers, s.spec.Scratch), path)
}

// claim carries a directory that seems to be the service's. One that is shared, contains a mount,
// or is another directory on the host is only compared.
func (s *dataSearch) claim(dir string) error {
	inside, err1 := os.Stat(s.root + dir)
	outside, err2 := os.Stat(dir)
	switch {
	case err1 != nil || s.covered(dir):
		return procfs.UnlessGone(err1)
	case err2 != nil || !os.SameFile(inside, outside) || s.containsForeign(dir):
		return errors.Join(procfs.UnlessGone(err2), s.compare(dir, dir, 0))
	}
	s.own = append(s.own, dir)
	return nil
}

func (s *dataSearch) containsOwn(dir string) bool {
	return slices.ContainsFunc(s.own, func(own string) bool { return sandbox.Below(dir, own) })
}

func (s *dataSearch) containsForeign(dir string) bool {
	return s.neighbourIn(dir) != nil || slices.ContainsFunc(s.mounts.Own, func(m *procfs.Mount) bool { return strings.HasPrefix(m.Mountpoint, dir+"/") })
}

func (s *dataSearch) addDeclared() error {
	for _, setting := range []string{"StateDirectory", "CacheDirectory"} {
		for _, declared := range s.unit.directories(setting) {
			dir, err := filepath.EvalSymlinks(declared) // that of a dynamic user is a link
			switch {
			case errors.Is(err, fs.ErrNotExist):
				s.degrade("create it, or use a name without spaces", "%s, the %s= of %s, does not exist", declared, setting, s.Name)
			case err != nil:
				return err
			default:
				if err := s.claim(dir); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// binds maps the targets of BindPaths= to their sources.
func (p properties) binds() map[string]string {
	all := make(map[string]string)
	for bind := range strings.FieldsSeq(p["BindPaths"]) {
		if parts := strings.Split(strings.TrimPrefix(bind, "-"), ":"); len(parts) > 1 {
			all[parts[1]] = parts[0]
		}
	}
	return all
}

// resolve returns a path of the service without symbolic links, or "" if it cannot hold data.
func (s *dataSearch) resolve(path string) (resolved string, st unix.Stat_t, err error) {
	if _, bound := s.unit.binds()[path]; !bound {
		if path, err = filepath.EvalSymlinks(path); err != nil || fhs.IsCommon(path) || within(notData, path) {
			return "", st, ignoreMissing(err)
		}
	}
	var fs unix.Statfs_t
	if err = errors.Join(unix.Stat(s.root+path, &st), unix.Statfs(s.root+path, &fs)); err != nil || fs.Flags&unix.ST_RDONLY != 0 || s.covered(path) {
		return "", st, ignoreMissing(err)
	}
	return path, st, nil
}

// ignoreMissing drops the errors of a word that only looks like a path.
func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ENAMETOOLONG) || errors.Is(err, unix.ELOOP) {
		return nil
	}
	return err
}

func isDir(st *unix.Stat_t) bool { return st.Mode&unix.S_IFMT == unix.S_IFDIR }

// writableByUser reports whether the service's processes can write to a file without root's privileges.
func (s *dataSearch) writableByUser(st *unix.Stat_t) bool {
	return slices.ContainsFunc(s.procs.uids, func(uid uint32) bool {
		return uid != 0 && (st.Uid == uid || st.Mode&0o002 != 0 || st.Mode&0o020 != 0 && st.Gid != 0 && slices.Contains(s.procs.gids, st.Gid))
	})
}

func (s *dataSearch) addUsed(given []string) error {
	paths := slices.Concat(s.procs.cwds, s.unit.directories("WorkingDirectory"), s.unit.directories("ReadWritePaths"), slices.Sorted(maps.Keys(s.unit.binds())), given)
	for _, path := range appendNew(nil, paths...) {
		path, st, err := s.resolve(path)
		switch {
		case path == "":
		case isDir(&st) && (s.dedicated(st.Uid) || within(homes(s.names()), path)):
			err = s.claim(path)
		case !isDir(&st):
			err = s.compareFile(path, &st)
		case s.writableByUser(&st) || slices.Contains(s.procs.uids, 0):
			err = s.compare(path, path, 0)
		default:
			err = s.addBelow(path)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// addLinked follows the links near the top of each own directory.
func (s *dataSearch) addLinked() error {
	for i := 0; i < len(s.own); i++ {
		err := walk(s.own[i], 2, func(path string, e fs.DirEntry) error {
			if e.Type() != fs.ModeSymlink {
				return nil
			}
			target, st, err := s.resolve(path)
			switch {
			case target == "" || !isDir(&st):
				return err
			case s.dedicated(st.Uid):
				return s.claim(target)
			}
			return s.compare(target, target, 0)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// addNamed is for a program that finds its directories in its configuration. The instances of a template would share them.
func (s *dataSearch) addNamed() error {
	if strings.Contains(s.Name, "@") {
		return nil
	}
	names := s.names()
	if !slices.ContainsFunc(s.procs.uids, func(uid uint32) bool { return uid != 0 }) {
		var errs []error
		for _, home := range homes(names[:1]) {
			if dir, st, err := s.resolve(home); dir != "" && isDir(&st) || err != nil {
				errs = append(errs, cmp.Or(err, s.compare(dir, dir, 0)))
			}
		}
		return errors.Join(errs...)
	}
	names = appendNew(names, leadingLetters.FindString(names[0])) // php8.2-fpm has /var/lib/php
	for _, uid := range s.procs.uids {
		if u, err := user.LookupId(strconv.Itoa(int(uid))); err == nil && s.dedicated(uid) { // findAccounts reports an error
			names = appendNew(names, u.Username)
		}
	}
	for _, home := range homes(names) {
		if s.containsOwn(home) {
			continue
		}
		if err := s.addWritable(home); err != nil {
			return err
		}
	}
	return nil
}

var leadingLetters = regexp.MustCompile(`^[a-z]+`)

// addWritable claims a directory, or else those directly in it, if the service's users can write there.
func (s *dataSearch) addWritable(home string) error {
	return walk(home, 1, func(path string, e fs.DirEntry) error {
		dir, st, err := s.resolve(path)
		if dir == "" || !isDir(&st) || !s.writableByUser(&st) {
			return err
		}
		return s.claim(dir)
	})
}

// names returns what the service's files may be named after, beginning with the unit.
func (d *description) names() []string {
	stem, _, _ := strings.Cut(strings.TrimSuffix(d.Name, ".service"), "@")
	names := []string{stem}
	if program, err := (procfs.Process{PID: d.PID}).Link("exe"); err == nil && !strings.Contains(d.Name, "@") { // the engine reports an exit
		program, _ = procfs.CutDeleted(program)
		names = appendNew(names, filepath.Base(program))
	}
	return names
}

func homes(names []string) (dirs []string) {
	for _, name := range slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == "" }) {
		dirs = append(dirs, "/var/lib/"+name, "/var/spool/"+name)
	}
	return dirs
}

// walk calls f for a path and for the entries below it, down to a depth. It skips what vanishes meanwhile.
func walk(top string, depth int, f func(path string, e fs.DirEntry) error) error {
	return filepath.WalkDir(top, func(path string, e fs.DirEntry, err error) error {
		if err == nil {
			err = f(path, e)
		}
		if err == nil && e.IsDir() && strings.Count(path[len(top):], "/") >= depth {
			return fs.SkipDir
		}
		return ignoreMissing(err)
	})
}
