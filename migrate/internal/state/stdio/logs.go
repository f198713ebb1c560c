package stdio

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
)

// A standard stream may lead to somebody else's log: a file that he has opened, and still has, as a script does whose output
// was sent there. What becomes of it the user says (migrate.Stdio), as of pipes (outside.go):
//
//	relay    it is a pipe there, and the agent here writes by the very description, whose position the two have in common. One
//	         that is appended to has none: it is opened again, if the destination has it
//	detach   what is written goes to a log there
//	refuse   it does not move

// logDump collects the log files of an image.
type logDump struct {
	logsFound []*kind.OpenFile // shared with other processes
}

var dumpedLogs = kind.PerImage(kind.Zero[logDump])

// MeetLog reports a description that is one, and leaves it to settleLogs.
func MeetLog(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) bool {
	if f.Kind != image.FileRegular || f.Carried {
		return false
	}
	holder, is := file.LogHolder(d.TreeDump, o)
	switch {
	case is && d.Streams.LetsGo():
		dumpedLogs(d).logsFound = append(dumpedLogs(d).logsFound, o)
	case is:
		d.Block(migrate.CodeOutsideEnd, d.Streams.Hint(), "%v (%s) is a log of process %d", o, o.Link, holder)
	}
	return is
}

// settleLogs says what becomes of them. It comes after settlePipes.
func settleLogs(d *kind.TreeDump) error {
	for _, o := range dumpedLogs(d).logsFound {
		f := &d.Image.Files[o.Index]
		if d.Streams.Stdio == migrate.StdioRelay && f.Flags&unix.O_APPEND != 0 {
			if lacks, err := lacksLog(d, o, f); err != nil {
				return err
			} else if !lacks {
				continue
			}
		}
		index := len(d.Image.Pipes)
		d.Image.Pipes, dumpedPipes(d).pipesFound = append(d.Image.Pipes, image.Pipe{Bytes: image.MaxUnsent, UID: o.Stat.Uid, GID: o.Stat.Gid}), append(dumpedPipes(d).pipesFound, nil)
		*f = image.File{Kind: image.FilePipe, Flags: unix.O_WRONLY, Pipe: index, Object: image.None, Socket: image.None}
		if d.Streams.Stdio == migrate.StdioDetach {
			detach(d, o, index)
			continue
		}
		if err := leave(d, &d.Image.Pipes[index], kind.Place{PID: o.PID, FD: o.FD}, false); err != nil {
			return fmt.Errorf("relaying %s: %w", o.Link, err)
		}
		d.Warn(migrate.CodeRelayed, "use --stdio detach to write output to a log file instead", "%v (the log %s) becomes a pipe on the destination: the agents relay it while both hosts are up", o, o.Link)
	}
	return nil
}

// lacksLog asks the destination whether it lacks one. At preflight that says so by itself.
func lacksLog(d *kind.TreeDump, o *kind.OpenFile, f *image.File) (bool, error) {
	id := *f.Identity
	id.Log = true
	if d.Inspect {
		f.Identity = &id
	}
	if d.Ask == nil {
		return false, nil
	}
	key := file.AskedFileOf(f.Path, &o.Stat, true)
	key.Log = true
	if lacks, known := file.CarryOf(d).Asked[key]; known {
		return lacks, nil
	}
	err := file.Ask(context.Background(), d, &image.Needs{Files: []image.File{file.NamedFile(f.Path, &id)}})
	return file.CarryOf(d).Asked[key], err
}

// logName is the name of a process as part of a file's.
func logName(p *image.Process) string {
	return strings.Map(func(r rune) rune {
		if r == '/' || r <= ' ' || r > '~' {
			return '_'
		}
		return r
	}, p.Threads[0].Name)
}

// LogFile handles what a detached process writes to. Each host has its own.
var LogFile = kind.File{
	Dump: nil, // found out by RegularFile
	Open: func(r *kind.TreeRestore, f *image.File) (int, error) {
		if filepath.Dir(f.Path) != kind.LogDirectory {
			return 0, fmt.Errorf("%s is not in the directory for detached output", f.Path)
		}
		if err := os.MkdirAll(kind.LogDirectory, 0o755); err != nil {
			return 0, err
		}
		owner := &r.Image.Processes[0].Threads[0].Credentials
		flags := f.Flags&^unix.O_PATH | unix.O_CLOEXEC | unix.O_NOCTTY | unix.O_NOFOLLOW
		fd, err := unix.Open(f.Path, flags|unix.O_CREAT|unix.O_EXCL, 0o640)
		if err == nil {
			return fd, unix.Fchown(fd, int(owner.UIDs[0]), int(owner.GIDs[0]))
		}
		if !errors.Is(err, unix.EEXIST) {
			return 0, err
		}
		// Whoever wants can give a process that name, and nearly that number.
		if fd, err = unix.Open(f.Path, flags, 0); err != nil {
			return 0, err
		}
		var st unix.Stat_t
		if err = unix.Fstat(fd, &st); err == nil && st.Uid != owner.UIDs[0] {
			err = fmt.Errorf("%s belongs to user %d: remove it", f.Path, st.Uid)
		}
		if err != nil {
			return 0, errors.Join(err, unix.Close(fd))
		}
		return fd, nil
	},
}

// NewLogs are those of an image that this host does not have yet.
func NewLogs(m *image.Image) (all []string) {
	for i := range m.Files {
		if f := &m.Files[i]; f.Kind == image.FileLog && filepath.Dir(f.Path) == kind.LogDirectory && !slices.Contains(all, f.Path) {
			if _, err := os.Lstat(f.Path); errors.Is(err, fs.ErrNotExist) {
				all = append(all, f.Path)
			}
		}
	}
	return all
}

// RemoveLogs removes those that nobody has written to.
func RemoveLogs(paths []string) error {
	var errs []error
	for _, path := range paths {
		if info, err := os.Lstat(path); err == nil && info.Size() == 0 {
			errs = append(errs, os.Remove(path))
		}
	}
	return errors.Join(errs...)
}
