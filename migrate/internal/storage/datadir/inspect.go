package datadir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/migrate/image"
)

const (
	maxSiblings = 3       // named in a report, per path
	maxVisited  = 100_000 // entries searched for them, per directory
)

type inode struct{ device, number uint64 }

type inspection struct {
	open       map[inode][]string // the paths by which the tree has files open or mapped
	taken      time.Time
	superseded func(path string) bool
	homes      []string            // directories that the tree names: candidates to carry
	siblings   map[string][]string // by directory
}

// Inspect reports on the tree of an inventory that was taken at the given time.
// args returns the command line of a process. superseded reports files that an
// earlier migration has carried away, which are not siblings.
func Inspect(inventory *image.Image, taken time.Time, args func(pid int) []string, superseded func(path string) bool) *Report {
	r := &Report{Paths: make(map[string]Usage)}
	in := &inspection{open: make(map[inode][]string), taken: taken, superseded: superseded, siblings: make(map[string][]string)}
	var arguments []string
	for i := range inventory.Processes {
		p := &inventory.Processes[i]
		if p.Cwd == "" || p.CwdRemoved != nil {
			continue
		}
		r.Paths[p.Cwd] = Usage{}
		in.addHome(p.Cwd)
		for _, path := range argumentPaths(args(p.PID), p.Cwd) {
			if len(arguments) < maxArguments && !slices.Contains(arguments, path) {
				arguments = append(arguments, path)
				in.addHome(path)
			}
		}
	}
	for _, path := range arguments {
		dir := path
		if !isDirectory(dir) {
			dir = filepath.Dir(dir)
		}
		r.Arguments = append(r.Arguments, Argument{path, in.toCarry(dir)})
	}
	written := in.noteFiles(inventory)
	watched := watchedForReads(inventory)
	for cwd := range r.Paths {
		dir := in.toCarry(cwd)
		switch {
		case dir == "":
		case slices.ContainsFunc(watched, func(w string) bool { return Contains(dir, w) || w == filepath.Dir(dir) }):
			r.Paths[cwd] = Usage{Directory: dir} // a warning does not justify events that the process would see
		default:
			r.Paths[cwd] = Usage{Directory: dir, Siblings: in.siblingsIn(dir)}
		}
	}
	for path, w := range written {
		r.Paths[path] = in.usage(path, w)
	}
	return r
}

// watchedForReads returns the directories whose listing the tree's inotify watches would report.
func watchedForReads(inventory *image.Image) (dirs []string) {
	for i := range inventory.Files {
		if inventory.Files[i].Inotify == nil {
			continue
		}
		for _, w := range inventory.Files[i].Inotify.Watches {
			if w.Mask&(unix.IN_OPEN|unix.IN_ACCESS|unix.IN_CLOSE_NOWRITE) != 0 && isDirectory(w.Path) {
				dirs = append(dirs, w.Path)
			}
		}
	}
	return dirs
}

// writing is how the tree writes to a file.
type writing struct {
	inode
	inPlace bool // not only by appending
	data    bool // not only as standard output or error
}

func (in *inspection) noteFiles(inventory *image.Image) map[string]writing {
	output := make(map[image.Index]bool)
	for i := range inventory.Processes {
		for _, d := range inventory.Processes[i].Descriptors {
			if d.FD == unix.Stdout || d.FD == unix.Stderr {
				output[d.File] = true
			}
		}
	}
	written := make(map[string]writing)
	for i := range inventory.Files {
		f := &inventory.Files[i]
		if f.Identity == nil || f.Identity.Mode&unix.S_IFMT != unix.S_IFREG {
			continue
		}
		id := inode{f.Identity.Device, f.Identity.Inode}
		if !slices.Contains(in.open[id], f.Path) {
			in.open[id] = append(in.open[id], f.Path)
		}
		if f.Identity.Written && f.Kind == image.FileRegular {
			w := written[f.Path]
			appends := f.Flags&(unix.O_ACCMODE|unix.O_APPEND) == unix.O_WRONLY|unix.O_APPEND
			written[f.Path] = writing{id, w.inPlace || !appends, w.data || !output[i]}
		}
	}
	return written
}

// rotated matches the suffixes that log rotation appends to a name.
var rotated = regexp.MustCompile(`^[.-][0-9][0-9._-]*(gz|xz|zst|bz2)?$`)

func (in *inspection) usage(path string, w writing) Usage {
	var st unix.Stat_t
	u := Usage{Linked: unix.Stat(path, &st) == nil && int(st.Nlink) > len(in.open[w.inode])}
	if !w.data || !w.inPlace && Contains("/var/log", path) {
		u.Log = !w.inPlace
		return u
	}
	dir := filepath.Dir(path)
	u.Directory = in.toCarry(dir)
	notRotated := func(other string) bool {
		suffix, ok := strings.CutPrefix(other, path)
		return w.inPlace || !ok || !rotated.MatchString(suffix)
	}
	switch {
	case u.Directory == "": // only the name relates files in a shared directory
		stem := strings.TrimSuffix(path, filepath.Ext(path))
		u.Siblings = in.closedFiles(dir, func(other string) bool {
			return (strings.HasPrefix(other, stem+".") || strings.HasPrefix(other, path+"-")) && notRotated(other)
		})
	case w.inPlace || len(in.closedFiles(dir, notRotated)) > 0:
		u.Siblings = in.siblingsIn(u.Directory)
	}
	u.Log = !w.inPlace && len(u.Siblings) == 0
	return u
}

func (in *inspection) addHome(path string) {
	if real, err := filepath.EvalSymlinks(path); err == nil && isDirectory(real) && !fhs.IsCommon(real) {
		in.homes = append(in.homes, real)
	}
}

// toCarry chooses the directory to suggest for data in dir: the nearest working
// directory or command-line argument that contains it, or else dir itself.
func (in *inspection) toCarry(dir string) string {
	dir, err := filepath.EvalSymlinks(dir)
	if err != nil || fhs.IsCommon(dir) {
		return ""
	}
	for home := dir; home != "/"; home = filepath.Dir(home) {
		if slices.Contains(in.homes, home) && deviceOf(home) == deviceOf(dir) {
			return home
		}
	}
	return dir
}

func deviceOf(path string) uint64 {
	var st unix.Stat_t
	_ = unix.Stat(path, &st) // zero matches no device
	return st.Dev
}

func (in *inspection) siblingsIn(dir string) []string {
	if _, ok := in.siblings[dir]; !ok {
		in.siblings[dir] = in.closedFiles(dir, func(string) bool { return true })
	}
	return in.siblings[dir]
}

// closedFiles returns a few related regular files below dir that the tree does not have open.
func (in *inspection) closedFiles(dir string, related func(path string) bool) (found []string) {
	const clockTick = 10 * time.Millisecond // file times lag behind the clock by up to this
	visited := 0
	for queue := []string{dir}; len(queue) > 0 && visited < maxVisited; queue = queue[1:] {
		for _, e := range someEntries(queue[0]) {
			visited++
			path := filepath.Join(queue[0], e.Name())
			if !related(path) || strings.HasPrefix(e.Name(), ".pagurus-") {
				continue
			}
			if e.IsDir() {
				queue = append(queue, path)
			}
			var st unix.Statx_t
			if !e.Type().IsRegular() || unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_INO|unix.STATX_BTIME, &st) != nil {
				continue
			}
			newer := time.Unix(st.Btime.Sec, int64(st.Btime.Nsec)).After(in.taken.Add(-clockTick)) // the tree may have it open by now
			if newer || in.open[inode{unix.Mkdev(st.Dev_major, st.Dev_minor), st.Ino}] != nil || in.superseded(path) {
				continue
			}
			if found = append(found, path); len(found) == maxSiblings {
				return found
			}
		}
	}
	return found
}

// someEntries lists a directory as far as it is readable.
func someEntries(dir string) []fs.DirEntry {
	const flags = os.O_RDONLY | unix.O_DIRECTORY | unix.O_NOFOLLOW
	file, err := os.OpenFile(dir, flags|unix.O_NOATIME, 0)
	if errors.Is(err, unix.EPERM) {
		file, err = os.OpenFile(dir, flags, 0)
	}
	if err != nil {
		return nil
	}
	defer file.Close()
	entries, _ := file.ReadDir(maxVisited)
	slices.SortFunc(entries, func(a, b fs.DirEntry) int { return strings.Compare(a.Name(), b.Name()) })
	return entries
}
