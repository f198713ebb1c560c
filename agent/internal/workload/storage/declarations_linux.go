package storage

import (
	"cmp"
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"

	"github.com/pagurus-project/pagurus/internal/atomicfile"
)

// DeclarationsDir has the operator's declarations.
const DeclarationsDir = "/etc/pagurus/storage.d"

//go:embed declarations/*.toml
var shipped embed.FS

// A declaration says where some workloads keep their data. docs/storage-plan.md describes the keys.
type declaration struct {
	Match    []string  `toml:"match"`
	IfExists string    `toml:"if_exists"`
	System   bool      `toml:"system"`
	Carry    []string  `toml:"carry"`
	Leave    []string  `toml:"leave"`
	Reach    *[]string `toml:"reach"`
	Users    []string  `toml:"users"`
	Traits

	origin string
}

// readDeclarations returns the shipped declarations, and then those in a directory, whose files replace shipped ones of the same name.
func readDeclarations(dir string) (all []declaration, err error) {
	builtIn, err1 := fs.Glob(shipped, "*/*.toml")
	own, err2 := os.ReadDir(dir)
	if err := errors.Join(err1, unlessVanished(err2)); err != nil {
		return nil, err
	}
	add := func(origin string, text []byte, readErr error) {
		some, parseErr := parseDeclarations(origin, string(text))
		if all = append(all, some...); readErr != nil || parseErr != nil {
			err = errors.Join(err, fmt.Errorf("%s: %w", origin, errors.Join(readErr, parseErr)))
		}
	}
	for _, path := range builtIn {
		if !slices.ContainsFunc(own, func(e fs.DirEntry) bool { return e.Name() == filepath.Base(path) }) {
			text, err := shipped.ReadFile(path)
			add("the built-in "+filepath.Base(path), text, err)
		}
	}
	for _, e := range own {
		if path := join(dir, e.Name()); filepath.Ext(path) == ".toml" && e.Name()[0] != '.' {
			text, err := os.ReadFile(path)
			add(path, text, err)
		}
	}
	return all, err
}

func decodeTOML(text string, into any) error {
	meta, err := toml.Decode(text, into)
	if err == nil && len(meta.Undecoded()) > 0 {
		return fmt.Errorf("unknown key %s", meta.Undecoded()[0])
	}
	return err
}

func parseDeclarations(origin, text string) ([]declaration, error) {
	var file struct {
		Workload []declaration `toml:"workload"`
	}
	err := decodeTOML(text, &file)
	for i := range file.Workload {
		file.Workload[i].origin = origin
		err = cmp.Or(err, file.Workload[i].validate())
	}
	return file.Workload, err
}

func (d *declaration) validate() error {
	if len(d.Match) == 0 {
		return errors.New("a [[workload]] has no match")
	}
	for _, pattern := range d.Match {
		if kind, name, _ := strings.Cut(pattern, "/"); name == "" || !slices.Contains([]string{"unit", "container", "project", "pod"}, kind) {
			return fmt.Errorf("match %q must begin with unit/, container/, project/ or pod/", pattern)
		}
	}
	paths := slices.Concat(d.Carry, d.reach(), slices.DeleteFunc(slices.Clone(d.Leave), isName), []string{cmp.Or(d.IfExists, "/")})
	for _, path := range paths {
		if !filepath.IsAbs(path) && !below(".", path) {
			return fmt.Errorf("path %q must begin with / or ./", path)
		}
	}
	for _, pattern := range slices.Concat(d.Match, paths, d.Leave) {
		if _, err := path.Match(pattern, ""); err != nil {
			return fmt.Errorf("%q: %w", pattern, err)
		}
	}
	return d.Traits.validate()
}

// isName reports a pattern of file names, as opposed to one of paths.
func isName(pattern string) bool {
	return pattern != "." && pattern != "" && !strings.Contains(pattern, "/")
}

func (d *declaration) reach() []string {
	if d.Reach == nil {
		return nil
	}
	return *d.Reach
}

func (d *declaration) appliesTo(labels ...string) bool {
	return slices.ContainsFunc(d.Match, func(pattern string) bool {
		return slices.ContainsFunc(labels, func(label string) bool {
			whole, _ := filepath.Match(pattern, label) // it is validated
			short, _ := filepath.Match(pattern+".service", label)
			return whole || short
		})
	}) && (d.IfExists == "" || len(expand("", d.IfExists)) > 0)
}

var globEscaper = strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`)

// expand returns the existing paths that match patterns, without symbolic links. Relative patterns need a base.
func expand(base string, patterns ...string) (paths []string) {
	for _, pattern := range patterns {
		if !filepath.IsAbs(pattern) {
			if isName(pattern) || base == "" {
				continue
			}
			pattern = filepath.Join(globEscaper.Replace(base), pattern)
		}
		found, _ := filepath.Glob(filepath.Clean(pattern)) // it is validated
		for _, path := range found {
			paths = append(paths, Resolve(path))
		}
	}
	return paths
}

// Resolve returns a path without symbolic links. One that does not exist is returned as it is.
func Resolve(path string) string {
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	}
	return path
}

// Answers are the paths that the operator has named for a workload. They follow it from host to host. This is a stored format.
type Answers struct {
	Carry []string `toml:"carry" json:"carry,omitempty"`
	Leave []string `toml:"leave" json:"leave,omitempty"`
}

func answersFile(dir, label string) string {
	return join(dir, url.PathEscape(strings.Replace(label, "/", "-", 1))+".toml")
}

func readAnswers(file string) (a Answers, err error) {
	text, err := os.ReadFile(file)
	if err == nil {
		err = decodeTOML(string(text), &a)
	}
	for _, path := range slices.Concat(a.Carry, a.Leave) {
		if !filepath.IsAbs(path) || filepath.Clean(path) != path {
			err = fmt.Errorf("%q is not a normalized absolute path", path)
		}
	}
	if unlessVanished(err) != nil {
		return a, fmt.Errorf("%s: %w", file, err)
	}
	return a, nil
}

// override adds later answers. They replace those for the same path, and a carried path those below it.
func (a *Answers) override(later Answers) {
	outdated := func(path string) bool { return slices.Contains(later.Leave, path) || within(later.Carry, path) }
	a.Carry, a.Leave = append(slices.DeleteFunc(a.Carry, outdated), later.Carry...), append(slices.DeleteFunc(a.Leave, outdated), later.Leave...)
}

// Save replaces what a directory has for a workload.
func (a Answers) Save(dir, label string) error {
	if len(a.Carry)+len(a.Leave) == 0 {
		return unlessVanished(os.Remove(answersFile(dir, label)))
	}
	text, err := toml.Marshal(a)
	if err := errors.Join(err, os.MkdirAll(dir, 0o700)); err != nil {
		return err
	}
	return atomicfile.Write(answersFile(dir, label), text, 0o600)
}
