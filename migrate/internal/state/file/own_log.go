package file

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/datadir"
)

// A unit is installed on both hosts, so both may have its logs. Each host keeps its own lines: the unit
// continues at the end of the destination's file. Other append-only files may be data, and are never merged.

const appendOnly = unix.O_WRONLY | unix.O_APPEND

// appends reports whether the /proc link of a descriptor is open only for appending.
func appends(link string) bool {
	dir, fd := filepath.Split(link)
	text, err := os.ReadFile(strings.TrimSuffix(dir, "fd/") + "fdinfo/" + fd)
	if err != nil {
		return false // the file is then treated as data
	}
	info, err := procfs.ParseFDInfo(text)
	return err == nil && info.Flags&(unix.O_ACCMODE|unix.O_APPEND) == appendOnly
}

// isOutput reports a file that some process has only for writing, as its standard output or error.
func isOutput(m *image.Image, f *image.File) bool {
	return f.Flags&unix.O_ACCMODE == unix.O_WRONLY && slices.ContainsFunc(m.Processes, func(p image.Process) bool {
		return slices.ContainsFunc(p.Descriptors, func(d image.Descriptor) bool {
			return (d.FD == unix.Stdout || d.FD == unix.Stderr) && m.Files[d.File].Path == f.Path
		})
	})
}

// isOwnLog reports whether a description of an image can continue in another file without harm.
func isOwnLog(m *image.Image, f *image.File) bool {
	if f.Identity.Mapped || len(f.Locks) > 0 && f.Flags&unix.O_APPEND == 0 {
		return false
	}
	if dir := filepath.Base(filepath.Dir(f.Path)); datadir.Contains("/var/log", f.Path) || (dir == "log" || dir == "logs") && strings.HasSuffix(f.Path, "log") {
		return f.Flags&unix.O_APPEND != 0 || isOutput(m, f)
	}
	return isOutput(m, f)
}

// continuesLog reports a log of a unit that this host has too, and notes it.
func continuesLog(c *kind.Check, f *image.File) bool {
	switch {
	case c.Image == nil || !c.Image.Workload.Unit() || !f.Identity.Written || c.Storage.Stale.Disposable(f.Path):
		return false
	case slices.Contains(c.Storage.Appends, f.Path):
		return true // ContinueLogs checks each description
	case !isOwnLog(c.Image, f) || !openLog(c, f):
		return false
	}
	c.Storage.Appends = append(slices.Clip(c.Storage.Appends), f.Path)
	c.Warn(migrate.CodeRecreated, "no action needed", "the log %s continues at the end of the destination's file; its earlier lines stay on the source", f.Path)
	return true
}

// openLog reports whether this host's file can be appended to. On an overlay, opening it gives it another identity.
func openLog(c *kind.Check, f *image.File) bool {
	fd, err := unix.Open(f.Path, appendOnly|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err == nil {
		unix.Close(fd)
		_, err = ownIdentity(c, f)
	}
	return err == nil
}

// ContinueLogs makes the final image append to the logs that a check has found on this host.
func ContinueLogs(m *image.Image, paths []string) error {
	for i := range m.Files {
		f := &m.Files[i]
		if f.Kind != image.FileRegular || f.Carried || f.Identity == nil || !f.Identity.Written || !slices.Contains(paths, f.Path) {
			continue
		}
		if !isOwnLog(m, f) {
			return fmt.Errorf("the process writes to the log %s in place, and the destination has another file there; move that file away", f.Path)
		}
		f.Flags |= unix.O_APPEND
	}
	return nil
}
