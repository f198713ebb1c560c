package systemd

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/migrate"
)

// A sample has the newest files of a directory that may hold a service's data, or only its program.
// If the destination has the same files, nothing is lost by leaving the directory behind.
type sample struct {
	Path       string // as the service sees it
	HostPath   string
	ID         string            // identifies the directory among hosts that share a kernel
	SharedWith *neighbour        `json:",omitempty"`
	Local      bool              // its file system cannot be shared
	Files      map[string]string // fingerprints, by path below the directory
}

const (
	minSampled     = 200
	maxSampled     = 5000    // of the files written since the service started
	maxSearched    = 100_000 // entries
	sampledHead    = 64 << 10
	anyDepth       = 64
	bootIDLocation = "/proc/sys/kernel/random/boot_id"
)

// hostSpecific matches the logs and caches that differ between hosts anyway.
var hostSpecific = regexp.MustCompile(`^(\.git|__pycache__|\.pagurus-.*)$|\.log([.-][0-9][\w.-]*)?$`)

// compareFile compares a file that the service's user can write, or that root has written since the start.
func (s *dataSearch) compareFile(path string, st *unix.Stat_t) error {
	switch {
	case st.Mode&unix.S_IFMT != unix.S_IFREG:
	case s.writableByUser(st):
		return s.compare(filepath.Dir(path), path, 0)
	case slices.Contains(s.procs.uids, 0):
		return s.compare(filepath.Dir(path), path, s.unit.since())
	}
	return nil
}

// compare has the destination compare part, which is a directory or one of its files, unless nothing
// in it has been written since a time. The engine compares the open files.
func (s *dataSearch) compare(dir, part string, since int64) (err error) {
	type file struct {
		path     string
		modified int64
	}
	var files []file
	searched := 0
	err = walk(s.root+part, anyDepth, func(path string, e fs.DirEntry) error {
		own := strings.TrimPrefix(path, s.root)
		switch searched++; {
		case searched > maxSearched:
			return fs.SkipAll
		case e.IsDir() && (hostSpecific.MatchString(e.Name()) || s.covered(own)):
			return fs.SkipDir
		case !e.Type().IsRegular() || hostSpecific.MatchString(e.Name()) || s.procs.open[own] || own == s.unit["PIDFile"]:
			return nil
		}
		info, err := e.Info()
		if err == nil && info.Mode().IsRegular() { // a mount may cover it
			files = append(files, file{own, info.ModTime().UnixNano()})
		}
		return err
	})
	slices.SortFunc(files, func(a, b file) int { return cmp.Compare(b.modified, a.modified) })
	if err != nil || len(files) == 0 || since > 0 && files[0].modified < since {
		return err
	}
	at := slices.IndexFunc(s.spec.Unclear, func(u sample) bool { return u.Path == dir })
	if at < 0 {
		at, s.spec.Unclear = len(s.spec.Unclear), append(s.spec.Unclear, sample{Path: dir, HostPath: cmp.Or(s.unit.binds()[dir], dir), SharedWith: s.neighbourIn(dir), Files: make(map[string]string)})
	}
	u := &s.spec.Unclear[at]
	if u.ID, u.Local, err = identifyDirectory(s.root + dir); err != nil {
		return err
	}
	started := s.unit.since()
	for i, f := range files {
		if i >= maxSampled || i >= minSampled && f.modified < started {
			break
		}
		if print, err := fingerprint(s.root + f.path); err == nil {
			u.Files[strings.TrimPrefix(f.path, dir)] = print
		} else if ignoreMissing(err) != nil {
			return err
		}
	}
	return nil
}

func identifyDirectory(dir string) (id string, local bool, err error) {
	var st unix.Stat_t
	var fs unix.Statfs_t
	boot, err := os.ReadFile(bootIDLocation)
	if err = errors.Join(err, unix.Stat(dir, &st), unix.Statfs(dir, &fs)); err != nil {
		return "", false, &os.PathError{Op: "stat", Path: dir, Err: err}
	}
	return fmt.Sprint(strings.TrimSpace(string(boot)), ":", st.Dev, ":", st.Ino), fhs.IsLocal(fs.Type), nil
}

// fingerprint covers the size of a regular file, and both ends of its content.
func fingerprint(path string) (string, error) {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return "", err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil || !info.Mode().IsRegular() {
		return "", err
	}
	hash := sha256.New()
	_, err = io.Copy(hash, io.MultiReader(io.NewSectionReader(file, 0, sampledHead), io.NewSectionReader(file, max(sampledHead, info.Size()-sampledHead), sampledHead)))
	return fmt.Sprintf("%d:%.8x", info.Size(), hash.Sum(nil)), err
}

// check refuses a directory that this host lacks files of, unless both hosts may share it.
func (u sample) check(unit string) error {
	id, local, err := identifyDirectory(u.HostPath)
	if err == nil && (id == u.ID || !local && !u.Local) || ignoreMissing(err) != nil {
		return err
	}
	for _, path := range slices.Sorted(maps.Keys(u.Files)) {
		print, err := fingerprint(u.HostPath + path)
		if ignoreMissing(err) != nil {
			return err
		}
		if print == u.Files[path] {
			continue
		}
		hint := "add " + migrate.CarryDirectoryFlag(u.Path) + " if the directory belongs to the service"
		if u.HostPath == u.Path && fhs.IsCommon(u.Path) {
			hint = "keep the service's data in a directory of its own, such as a StateDirectory="
		} else if u.SharedWith != nil {
			hint = u.SharedWith.hint()
		}
		return &sandbox.Refusal{Finding: migrate.Findingf(migrate.CodeLost, hint+hintAnyway,
			"%s may keep data in %s, and %s is missing or different on the destination", unit, u.Path, u.Path+path)}
	}
	return nil
}
