package file

import (
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// LogHolder finds the other one, if a descriptor of a regular file is such a log, and the user has a say about it. Of o the place, the link and
// the info count. One that is appended to is a file like others where it can go along, or no other way is open.
func LogHolder(d *kind.TreeDump, o *kind.OpenFile) (pid int, is bool) {
	output := o.In == nil && (o.FD == unix.Stdout || o.FD == unix.Stderr) && o.Info.Flags&unix.O_ACCMODE == unix.O_WRONLY
	if !output || !IsNamed(o.Link) || len(o.Info.Locks) > 0 || d.Sharing == nil {
		return 0, false
	}
	if o.Info.Flags&unix.O_APPEND != 0 && d.Streams.Stdio != migrate.StdioDetach {
		if d.Checkpoint || d.Streams.Stdio != migrate.StdioRefuse && (d.CarryFiles || !d.Streams.LetsGo()) {
			return 0, false
		}
	}
	for _, h := range d.Sharing.FDs[o.Link] {
		if same, _ := d.Sharing.SameDescription(o, h); same { // or it is gone
			return h.PID, true
		}
	}
	return 0, false
}

// isLog reports a file that a detached process writes to.
func isLog(path string, flags int) bool {
	return filepath.Dir(path) == kind.LogDirectory && flags&unix.O_ACCMODE == unix.O_WRONLY
}
