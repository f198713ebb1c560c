package survey

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// Directories returns, by PID, the directories in which a process has a file open or mapped, its working directory or its root,
// or that its command line names. A container's paths are those inside it, and include its mount points.
// declared are further paths by PID.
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

// carryFlag matches the flag of the command that has started the drain, which may run on the same host.
var carryFlag = regexp.MustCompile(`--carry-directory[\x00= ]+[^\x00 ]*`)

// argumentPaths returns each word of a command line as a path, also from lists and options such as -D/srv/db.
func argumentPaths(line, cwd string) (paths []string) {
	_, line, _ = strings.Cut(carryFlag.ReplaceAllString(line, ""), "\x00")
	arguments := strings.Split(line, "\x00") // these may contain spaces
	words := strings.FieldsFunc(line, func(r rune) bool { return strings.ContainsRune("\x00\n =:,;<>'\"", r) })
	for _, word := range append(arguments, words...) {
		if len(word) > 2 && word[0] == '-' && word[2] == '/' {
			word = word[2:]
		}
		if !filepath.IsAbs(word) {
			word = filepath.Join(cwd, word)
		}
		paths = append(paths, filepath.Clean(word))
	}
	return paths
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
	line, err := proc.Read("cmdline")
	if err != nil {
		return nil, err
	}
	paths = append(paths, argumentPaths(string(line), paths[0])...)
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
