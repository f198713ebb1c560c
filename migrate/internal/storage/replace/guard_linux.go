package replace

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/dirwatch"
	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stale"
)

// lostAndFound belongs to the file system, not to the program.
const lostAndFound = "lost+found"

// A Guard classifies what the destination has at the path of a carried
// directory, and detects later changes to it.
type Guard struct {
	Path      string
	Exists    bool
	InPlace   bool     // as in Swap; set for a mount point
	Stale     int      // unchanged entries that an earlier migration left
	Differing []string // entries that the source has with other content
	Extra     []string // entries that the source does not have
	Mounts    []string
	Protected []string // immutable or append-only
	Aside     string   // as in Swap

	mountPoint bool
	contents   contents
	current    int             // entries other than directories that are not stale
	seen       map[uint64]bool // fingerprints
	unverified map[uint64]bool // paths that equal the source's only by size and time
	watcher    *dirwatch.Watcher
	watched    map[int32]string
	complete   bool // every directory is watched
}

// NewGuard compares the destination's directory with the source's manifest.
func NewGuard(tree *image.Tree, copies *stale.Index) (*Guard, error) {
	g := &Guard{Path: tree.Path, seen: make(map[uint64]bool), unverified: make(map[uint64]bool)}
	fd, err := fsmeta.Open(unix.AT_FDCWD, g.Path, unix.O_PATH|unix.O_DIRECTORY)
	if _, there := fsmeta.Stat(unix.AT_FDCWD, g.Path); errors.Is(there, fs.ErrNotExist) {
		return g, nil
	} else if fsmeta.Vanished(err) {
		return nil, errors.New("it is not a directory, or its path contains a symbolic link")
	} else if err != nil {
		return nil, err
	}
	unix.Close(fd)
	source, fresh := parseManifest(tree.Manifest), copies.Disposable(g.Path)
	return g, fsmeta.Walk(g.Path, func(e *fsmeta.Entry) error {
		g.seen[fingerprint(e.Path, e.Info)] = true
		if !fresh { // the search for users takes downtime
			g.contents.add(e)
		}
		if e.Protected {
			g.Protected = append(g.Protected, e.Path)
		}
		isStale := copies.Matches(e.Path, &e.Info)
		if !isStale && !e.IsDir() {
			g.current++
		}
		switch theirs, has := source[hashString(e.Path)]; {
		case e.Path == g.Path:
			g.Exists, g.InPlace, g.mountPoint = true, e.MountPoint, e.MountPoint
		case e.Foreign:
			g.Mounts = append(g.Mounts, e.Path)
		case isStale:
			g.Stale++
		case e.IsDir() && e.Path == filepath.Join(g.Path, lostAndFound):
		case !has:
			if n := len(g.Extra); n == 0 || !strings.HasPrefix(e.Path, g.Extra[n-1]+"/") {
				g.Extra = append(g.Extra, e.Path)
			}
		case theirs == 0 || theirs != signature(e, theirs&byContent != 0):
			g.Differing = append(g.Differing, e.Path)
		case theirs&byContent == 0:
			g.unverified[hashString(e.Path)] = true
		}
		return nil
	})
}

// fingerprint ignores the birth time of a directory. An overlay changes it when the copy is staged in that directory.
func fingerprint(path string, info fsmeta.Info) uint64 {
	if info.IsDir() {
		info.BTime = 0
	}
	return stale.Fingerprint(path, &info)
}

// Unverified reports a file that was taken to equal the source's without being read.
func (g *Guard) Unverified(path string) bool { return g.unverified[hashString(path)] }

// Watch is like Check, and makes later checks independent of the directory's size.
func (g *Guard) Watch() error {
	var fs unix.Statfs_t
	if g.Exists && unix.Statfs(g.Path, &fs) == nil && fhs.IsLocal(fs.Type) {
		g.watcher = dirwatch.New()
	}
	return g.scan()
}

func (g *Guard) scan() error {
	g.watched, g.complete = make(map[int32]string), g.Exists
	err := fsmeta.Walk(g.Path, func(e *fsmeta.Entry) error {
		if e.IsDir() {
			var watch int32
			if fd, err := fsmeta.Open(e.Dir, e.Name, unix.O_PATH); err == nil {
				watch = g.watcher.Add(fd)
				unix.Close(fd)
			}
			g.watched[watch], g.complete = e.Path, g.complete && watch != 0
		}
		return g.verify(e.Path, &e.Info)
	})
	if errors.Is(err, fs.ErrNotExist) {
		g.complete = false
		return nil
	}
	return err
}

// Check fails if an entry has been added or modified since NewGuard.
func (g *Guard) Check() error {
	events, overflow := g.watcher.Take()
	if overflow || !g.complete {
		return g.scan()
	}
	events[dirwatch.Event{}], g.watched[0] = true, g.Path // the directory itself may have been replaced
	for e := range events {
		path := filepath.Join(g.watched[e.Watch], e.Name)
		if info, err := fsmeta.Stat(unix.AT_FDCWD, path); err == nil && filepath.IsAbs(path) {
			if err := g.verify(path, &info); err != nil {
				return err
			}
		}
	}
	return nil
}

func (g *Guard) verify(path string, info *fsmeta.Info) error {
	if g.seen[fingerprint(path, *info)] {
		return nil
	}
	return fmt.Errorf("%s was created or modified on the destination during the migration; move it away and try again", path)
}

// Close stops watching.
func (g *Guard) Close() error {
	w := g.watcher
	g.watcher, g.complete = nil, false
	return w.Close()
}
