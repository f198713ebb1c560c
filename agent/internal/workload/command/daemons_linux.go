package command

import (
	"os"
	"path"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

// Arguments returns the command line of a process, with at least one element.
func Arguments(pid int) ([]string, error) {
	line, err := procfs.Process{PID: pid}.Read("cmdline")
	return strings.Split(strings.TrimSuffix(string(line), "\x00"), "\x00"), err
}

// Flag returns the value of the first of some flags in a command line.
func Flag(arguments []string, names ...string) string {
	for i, argument := range arguments {
		name, value, joined := strings.Cut(argument, "=")
		switch {
		case !slices.Contains(names, name):
		case joined:
			return value
		case i+1 < len(arguments):
			return arguments[i+1]
		}
	}
	return ""
}

// Daemons returns the PIDs of root's processes with a name, outside any container.
func Daemons(name string) (found []int, err error) {
	pids, err := procfs.All()
	if err != nil {
		return nil, err
	}
	for _, pid := range pids {
		proc := procfs.Process{PID: pid}
		comm, err := proc.Read("comm")
		if string(comm) == name+"\n" {
			status, failed := proc.Status()
			if err = failed; err == nil && status.UIDs[0] == 0 && len(status.NSPIDs) == 1 {
				found = append(found, pid)
			}
		}
		if procfs.UnlessGone(err) != nil {
			return nil, err
		}
	}
	return found, nil
}

// Listeners returns the daemons with a name and the paths at which they listen. Only a socket that such a process
// of this host holds is ever used, so no default path is assumed.
func Listeners(name string) (pids []int, paths []string, err error) {
	if pids, err = Daemons(name); err != nil {
		return nil, nil, err
	}
	held := make(map[string]bool)
	for _, pid := range pids {
		links, err := procfs.Process{PID: pid}.FDLinks()
		if procfs.UnlessGone(err) != nil {
			return nil, nil, err
		}
		for _, l := range links {
			held[l.Target] = true
		}
	}
	table, err := os.ReadFile("/proc/net/unix")
	for line := range strings.Lines(string(table)) {
		const flagsAt, inodeAt, pathAt, accepting = 3, 6, 7, "00010000"
		if f := strings.Fields(line); len(f) > pathAt && f[flagsAt] == accepting && held["socket:["+f[inodeAt]+"]"] && path.IsAbs(f[pathAt]) {
			paths = append(paths, f[pathAt])
		}
	}
	slices.Sort(paths)
	return pids, paths, err
}
