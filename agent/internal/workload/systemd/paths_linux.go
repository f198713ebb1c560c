package systemd

import (
	"errors"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/conffiles"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// namedPaths returns the paths in the service's start command and environment.
func (p properties) namedPaths() []string {
	return conffiles.PathsIn(p["ExecStart"] + " " + p["Environment"])
}

var sessionVariable = regexp.MustCompile(`^(PATH|HOME|PWD|OLDPWD|SHELL|[A-Z]+S?_DIRECTORY)=`)

// givenWords returns the arguments and the environment of the leader.
func (d *description) givenWords() ([]string, error) {
	main := procfs.Process{PID: d.PID}
	arguments, err1 := main.Read("cmdline")
	environment, err2 := main.Read("environ")
	return slices.DeleteFunc(strings.Split(string(arguments)+"\x00"+string(environment), "\x00"), sessionVariable.MatchString), errors.Join(err1, err2)
}

// givenPaths adds to namedPaths those that the leader has received, as from an EnvironmentFile=.
func (d *description) givenPaths() ([]string, error) {
	words, err := d.givenWords()
	return appendNew(d.unit.namedPaths(), conffiles.PathsIn(strings.Join(words, " "))...), err
}

func within(dirs []string, path string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return sandbox.Below(dir, path) })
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

// ignoreMissing drops the errors of a word that only looks like a path.
func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ENAMETOOLONG) || errors.Is(err, unix.ELOOP) {
		return nil
	}
	return err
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
