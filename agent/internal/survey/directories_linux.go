package survey

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// Directories returns, by PID, the directories in which a process has a file open or mapped, its working directory or its root.
// A container's paths are those inside it, and include its mount points. declared are further paths by PID.
func Directories(list []migrate.Process, dirs []string, declared map[int][]string) (map[int][]string, error) {
	if len(dirs) == 0 {
		return nil, nil
	}
	resolved := make(map[string]string) // /proc shows no symbolic links
	for _, dir := range dirs {
		target, err := filepath.EvalSymlinks(dir)
		if err != nil && !procfs.Gone(err) {
			return nil, err
		}
		resolved[dir] = target
	}
	uses := make(map[int][]string)
	for _, p := range list {
		if p.Role.Ignored() {
			continue
		}
		paths, err := pathsOf(p)
		if procfs.Gone(err) {
			continue
		} else if err != nil {
			return nil, fmt.Errorf("listing the files of process %d: %w", p.PID, err)
		}
		paths = append(paths, declared[p.PID]...)
		for _, dir := range dirs {
			if slices.ContainsFunc(paths, func(path string) bool { return within(dir, path) || within(resolved[dir], path) }) {
				uses[p.PID] = append(uses[p.PID], dir)
			}
		}
	}
	return uses, nil
}

func within(dir, path string) bool {
	return dir != "" && (path == dir || strings.HasPrefix(path, dir+"/"))
}

func pathsOf(p migrate.Process) (paths []string, err error) {
	proc := procfs.Process{PID: p.PID}
	for _, name := range []string{"cwd", "root"} {
		target, err := proc.Link(name)
		if err != nil {
			return nil, err
		}
		paths = append(paths, target)
	}
	links, err := proc.FDLinks()
	if err != nil {
		return nil, err
	}
	for _, l := range links {
		paths = append(paths, l.Target)
	}
	mappings, err := proc.Maps()
	for _, m := range mappings {
		paths = append(paths, m.Name)
	}
	if err != nil || !p.IsContainer() {
		return paths, err
	}
	mounts, err := proc.Mounts()
	for _, m := range mounts {
		paths = append(paths, m.Mountpoint)
	}
	return paths, err
}
