package anon

import (
	"io/fs"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// An overlay cannot open a file by its handle, so the path of a watched file is searched for by its inode number.

// overlayPaths has the paths of each searched overlay, by device and inode number.
var overlayPaths = kind.PerMigration(func() *map[uint64]map[uint64]string { return &map[uint64]map[uint64]string{} })

// searched has the overlays that were searched for the present image.
var searched = kind.PerImage(func() *map[uint64]bool { return &map[uint64]bool{} })

// locate returns the path of a watched file, or "" if it has none.
func (w watchedFile) locate(d *kind.TreeDump) string {
	if path := w.path(); path != "" || !d.Namespace.Managed() {
		return path
	}
	if path := w.known(d); path != "" || (*searched(d))[w.device] {
		return path
	}
	(*searched(d))[w.device] = true
	(*overlayPaths(d))[w.device] = searchOverlay(w.device)
	return w.known(d)
}

func (w watchedFile) known(d *kind.TreeDump) string {
	var st unix.Stat_t
	if path := (*overlayPaths(d))[w.device][w.inode]; path != "" && unix.Lstat(path, &st) == nil && st.Ino == w.inode {
		return path
	}
	return ""
}

// searchOverlay returns nil for another kind of file system. A file that it misses blocks the migration.
func searchOverlay(device uint64) map[uint64]string {
	mounts, _ := procfs.Mounts()
	points := make(map[string]bool)
	for _, m := range mounts {
		points[m.Mountpoint] = true
	}
	for _, m := range mounts {
		if m.FSType != "overlay" || m.Root != "/" || procfs.MountDevice(m) != device {
			continue
		}
		paths := make(map[uint64]string)
		_ = filepath.WalkDir(m.Mountpoint, func(path string, e fs.DirEntry, err error) error {
			var st unix.Stat_t
			switch other := path != m.Mountpoint && points[path]; {
			case err != nil:
			case other && e.IsDir():
				return fs.SkipDir
			case !other && unix.Lstat(path, &st) == nil:
				paths[st.Ino] = path
			}
			return nil
		})
		return paths
	}
	return nil
}

// NoteWatches searches for the watched files of running containers, so that the freeze need not.
func NoteWatches(d *kind.TreeDump, pids []int) {
	if !d.Namespace.Managed() {
		return
	}
	done := make(map[uint64]bool)
	for _, pid := range pids {
		proc := procfs.Process{PID: pid}
		links, _ := proc.FDLinks() // the dump reports failures
		for _, l := range links {
			if !strings.HasSuffix(l.Target, "inotify") {
				continue
			}
			info, _ := proc.FDInfo(l.FD)
			for _, line := range info.Lines {
				_, w, err := parseInotifyWatch(line.Value)
				if line.Name == "inotify" && err == nil && !done[w.device] && w.known(d) == "" {
					done[w.device], (*overlayPaths(d))[w.device] = true, searchOverlay(w.device)
				}
			}
		}
	}
}
