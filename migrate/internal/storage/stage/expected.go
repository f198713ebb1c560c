package stage

import (
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// Expected is what may come along with a tree. Whoever asks for that hears at preflight what it is. A program can open any file
// later, which says what may be done at the source, say (sudoers(5), crontab(5)), and is root's there and here: such a one only
// comes along if the program could have put it in its place itself.
type Expected struct {
	Paths       map[string]bool     // that preflight has named, with the directories around them that are not here
	Directories []string            // all that is in them was asked for
	Users       []image.Credentials // of the tree
}

// ExpectedBy is what comes along by this look.
func ExpectedBy(c *kind.Check, directories []string) *Expected {
	e := &Expected{Paths: make(map[string]bool), Directories: directories}
	var paths []string
	for _, f := range c.Lacking {
		paths = append(paths, f.Path)
	}
	for _, g := range c.Storage.Trees {
		paths = append(paths, g.Path)
	}
	for _, path := range paths {
		for ; !e.Paths[path]; path = filepath.Dir(path) {
			e.Paths[path] = true
			if NearestDirectory(path) == filepath.Dir(path) {
				break
			}
		}
	}
	for i := range c.Image.Processes {
		for j := range c.Image.Processes[i].Threads {
			e.Users = append(e.Users, c.Image.Processes[i].Threads[j].Credentials)
		}
	}
	return e
}

// allows reports whether something may come to a path whose directory is here.
func (e *Expected) allows(path string) bool {
	if e.Paths[path] || slices.ContainsFunc(e.Directories, func(dir string) bool { return path == dir || strings.HasPrefix(path, dir+"/") }) {
		return true
	}
	var dir, there unix.Stat_t
	if unix.Stat(filepath.Dir(path), &dir) != nil {
		return false
	}
	replaces := unix.Lstat(path, &there) == nil && dir.Mode&unix.S_ISVTX != 0 // what others have there stays theirs
	return slices.ContainsFunc(e.Users, func(u image.Credentials) bool {
		is := func(uid uint32) bool { return slices.Contains(u.UIDs[:], uid) }
		in := slices.Contains(u.GIDs[:], dir.Gid) || slices.Contains(u.Groups, dir.Gid)
		writes := dir.Mode&0o002 != 0 || dir.Mode&0o020 != 0 && in || dir.Mode&0o200 != 0 && is(dir.Uid)
		return is(0) || writes && (!replaces || is(there.Uid) || is(dir.Uid))
	})
}
