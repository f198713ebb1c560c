package datadir

import (
	"os"
	"path/filepath"
	"strings"
)

// maxArguments bounds the paths that are reported for a process tree.
const maxArguments = 256

// argumentPaths returns the existing paths that a command line names. For an
// output file or pattern that does not exist yet, it returns the directory.
func argumentPaths(args []string, cwd string) (paths []string) {
	for _, arg := range args[min(1, len(args)):min(len(args), 4*maxArguments)] {
		if strings.ContainsRune(arg, '\n') { // an inline script
			continue
		}
		_, value, _ := strings.Cut(arg, "=")
		if path, ok := existing(arg, cwd); ok {
			paths = append(paths, path)
		} else if path, ok := existing(value, cwd); ok {
			paths = append(paths, path)
		} else {
			paths = append(paths, embeddedPaths(arg)...)
		}
	}
	return paths
}

// embeddedPaths finds absolute paths in lists, URLs and options such as -D/srv/db.
func embeddedPaths(arg string) (paths []string) {
	for word := range strings.FieldsFuncSeq(arg, func(r rune) bool { return strings.ContainsRune(" =:,;<>'\"", r) }) {
		if len(word) > 2 && word[0] == '-' {
			word = word[2:]
		}
		if !filepath.IsAbs(word) {
			continue
		}
		if path, ok := existing(word, "/"); ok {
			paths = append(paths, path)
		}
	}
	return paths
}

func existing(word, cwd string) (string, bool) {
	if word == "" {
		return "", false
	}
	path := filepath.Clean(word)
	if !filepath.IsAbs(path) {
		path = filepath.Join(cwd, path)
	}
	if Enclosing([]string{"/proc", "/sys", "/dev"}, path) != "" {
		return "", false
	}
	if _, err := os.Stat(path); err == nil {
		return path, path != "/"
	}
	dir := filepath.Dir(path)
	return dir, strings.Contains(word, "/") && dir != "/" && isDirectory(dir)
}

func isDirectory(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}
