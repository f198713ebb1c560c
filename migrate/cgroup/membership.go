package cgroup

import (
	"iter"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/internal/procfs"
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
	mounts, err := procfs.Mounts()
	return parse(string(groups), mounts), err
}

func parse(groups string, mounts []*procfs.Mount) (all []Group) {
	for line := range strings.Lines(groups) {
		words := strings.SplitN(strings.TrimSuffix(line, "\n"), ":", 3) // hierarchy, controllers, group
		if len(words) < 3 {
			continue
		}
		g := Group{Controllers: strings.FieldsFunc(words[1], func(r rune) bool { return r == ',' }), Path: filepath.Clean("/" + words[2])}
		if g.Mount = mountOf(mounts, g.Controllers); g.Mount != "" {
			all = append(all, g)
		}
	}
	return all
}

func mountOf(mounts []*procfs.Mount, controllers []string) string {
	for _, m := range mounts {
		if len(controllers) == 0 && m.FSType == "cgroup2" || len(controllers) > 0 && m.FSType == "cgroup" && slices.Contains(strings.Split(m.VFSOptions, ","), controllers[0]) {
			return m.Mountpoint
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
