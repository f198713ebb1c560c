package cgroup

import (
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/migrate/procfs"
)

// A Group is the one of a hierarchy that a process is in.
type Group struct {
	Controllers []string // of version 1; none: this is the hierarchy of version 2
	Mount       string
	Path        string // below that
}

// Of lists those of a process, in the hierarchies that are mounted for the caller.
func Of(pid int) ([]Group, error) {
	groups, err := procfs.Process{PID: pid}.Read("cgroup")
	if err != nil {
		return nil, err
	}
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	return parse(string(groups), string(mounts)), err
}

func parse(groups, mountinfo string) (all []Group) {
	for line := range strings.Lines(groups) {
		words := strings.SplitN(strings.TrimSuffix(line, "\n"), ":", 3) // hierarchy, controllers, group
		if len(words) < 3 {
			continue
		}
		g := Group{Controllers: strings.FieldsFunc(words[1], func(r rune) bool { return r == ',' }), Path: filepath.Clean("/" + words[2])}
		if g.Mount = mountOf(mountinfo, g.Controllers); g.Mount != "" {
			all = append(all, g)
		}
	}
	return all
}

func mountOf(mountinfo string, controllers []string) string {
	for line := range strings.Lines(mountinfo) {
		head, tail, _ := strings.Cut(line, " - ")
		at, about := strings.Fields(head), strings.Fields(tail)
		if len(at) < 5 || len(about) < 3 {
			continue
		}
		if len(controllers) == 0 && about[0] == "cgroup2" || len(controllers) > 0 && about[0] == "cgroup" && slices.Contains(strings.Split(about[2], ","), controllers[0]) {
			return procfs.Unescape(at[4])
		}
	}
	return ""
}

// Upwards yields the directories of the group and of those above it, whose limits count, too.
func (g Group) Upwards() iter.Seq[string] {
	return func(yield func(string) bool) {
		for path := g.Path; yield(filepath.Join(g.Mount, path)) && path != "/"; {
			path = filepath.Dir(path)
		}
	}
}
