package resource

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
)

// A standard stream may lead to somebody else's log: a file that he has opened, and still has, as a script does whose output
// was sent there. What becomes of it the user says (migrate.Stdio), as of pipes (outside.go):
//
//	relay    it is a pipe there, and the agent here writes by the very description, whose position the two have in common. One
//	         that is appended to has none: it is opened again, if the destination has it
//	detach   what is written goes to a log there
//	refuse   it does not move

// logHolder finds the other one, if a descriptor of a regular file is such a log, and the user has a say about it. Of o the place, the link and
// the info count. One that is appended to is a file like others where it can go along, or no other way is open.
func (d *TreeDump) logHolder(o *openFile) (pid int, is bool) {
	output := o.in == nil && (o.fd == unix.Stdout || o.fd == unix.Stderr) && o.info.Flags&unix.O_ACCMODE == unix.O_WRONLY
	if !output || !isNamed(o.link) || len(o.info.Locks) > 0 || d.sharing == nil {
		return 0, false
	}
	if o.info.Flags&unix.O_APPEND != 0 && d.streams.Stdio != migrate.StdioDetach {
		if d.Checkpoint || d.streams.Stdio != migrate.StdioRefuse && (d.CarryFiles || !d.streams.letsGo()) {
			return 0, false
		}
	}
	for _, h := range d.sharing.fds[o.link] {
		if same, _ := d.sharing.sameDescription(o, h); same { // or it is gone
			return h.pid, true
		}
	}
	return 0, false
}

// meetLog reports a description that is one, and leaves it to settleLogs.
func (d *ProcessDump) meetLog(o *openFile, f *image.File) bool {
	if f.Kind != image.FileRegular || f.Carried {
		return false
	}
	holder, is := d.logHolder(o)
	switch {
	case is && d.streams.letsGo():
		d.logsFound = append(d.logsFound, o)
	case is:
		d.Block(migrate.CodeOutsideEnd, d.streams.hint(), "%v (%s) is a log of process %d", o, o.link, holder)
	}
	return is
}

// settleLogs says what becomes of them. It comes after settlePipes.
func (d *TreeDump) settleLogs() error {
	for _, o := range d.logsFound {
		f := &d.image.Files[o.index]
		if d.streams.Stdio == migrate.StdioRelay && f.Flags&unix.O_APPEND != 0 {
			if lacks, err := d.lacksLog(o, f); err != nil {
				return err
			} else if !lacks {
				continue
			}
		}
		index := len(d.image.Pipes)
		d.image.Pipes, d.pipesFound = append(d.image.Pipes, image.Pipe{Bytes: image.MaxUnsent, UID: o.st.Uid, GID: o.st.Gid}), append(d.pipesFound, nil)
		*f = image.File{Kind: image.FilePipe, Flags: unix.O_WRONLY, Pipe: index, Object: image.None, Socket: image.None}
		if d.streams.Stdio == migrate.StdioDetach {
			d.detach(o, index)
			continue
		}
		if err := d.leave(&d.image.Pipes[index], Place{PID: o.pid, FD: o.fd}, false); err != nil {
			return fmt.Errorf("relaying %s: %w", o.link, err)
		}
		d.Warn(migrate.CodeRelayed, "use --stdio detach to write output to a log file instead", "%v (the log %s) becomes a pipe on the destination: the agents relay it while both hosts are up", o, o.link)
	}
	return nil
}

// lacksLog asks the destination whether it lacks one. At preflight that says so by itself.
func (d *TreeDump) lacksLog(o *openFile, f *image.File) (bool, error) {
	id := *f.Identity
	id.Log = true
	if d.Inspect {
		f.Identity = &id
	}
	if d.Ask == nil {
		return false, nil
	}
	key := askedFileOf(f.Path, &o.st, true)
	key.log = true
	if lacks, known := d.asked[key]; known {
		return lacks, nil
	}
	err := d.ask(context.Background(), &image.Needs{Files: []image.File{namedFile(f.Path, &id)}})
	return d.asked[key], err
}

// LogDirectory is where detached processes write to.
const LogDirectory = "/var/log/pagurus/stdio"

// logName is the name of a process as part of a file's.
func logName(p *image.Process) string {
	return strings.Map(func(r rune) rune {
		if r == '/' || r <= ' ' || r > '~' {
			return '_'
		}
		return r
	}, p.Threads[0].Name)
}

// logFile: what a detached process writes to. Each host has its own.
var logFile = fileKind{
	dump: nil, // found out by regularFile
	open: func(r *TreeRestore, f *image.File) (int, error) {
		if filepath.Dir(f.Path) != LogDirectory {
			return 0, fmt.Errorf("%s is not in the directory for detached output", f.Path)
		}
		if err := os.MkdirAll(LogDirectory, 0o755); err != nil {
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

// isLog reports a file that a detached process writes to.
func isLog(path string, flags int) bool {
	return filepath.Dir(path) == LogDirectory && flags&unix.O_ACCMODE == unix.O_WRONLY
}

// newLogs are those of an image that this host does not have yet.
func newLogs(m *image.Image) (all []string) {
	for i := range m.Files {
		if f := &m.Files[i]; f.Kind == image.FileLog && filepath.Dir(f.Path) == LogDirectory && !slices.Contains(all, f.Path) {
			if _, err := os.Lstat(f.Path); errors.Is(err, fs.ErrNotExist) {
				all = append(all, f.Path)
			}
		}
	}
	return all
}

// removeLogs removes those that nobody has written to.
func removeLogs(paths []string) error {
	var errs []error
	for _, path := range paths {
		if info, err := os.Lstat(path); err == nil && info.Size() == 0 {
			errs = append(errs, os.Remove(path))
		}
	}
	return errors.Join(errs...)
}
