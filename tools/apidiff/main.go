// Command apidiff lists incompatible changes between an API recorded by
// "apidiff -m -w" and the module in the current directory, and fails if there are any.
//
// golang.org/x/exp/cmd/apidiff reports any type that has become an alias for a
// type in another package as changed, although its users still compile. This
// command compares the fields and methods of such types instead. It also follows
// internal packages that have moved, whose paths no user can name.
package main

import (
	"archive/zip"
	"bytes"
	"errors"
	"go/token"
	"go/types"
	"io/fs"
	"log"
	"os"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/gcexportdata"
	"golang.org/x/tools/go/packages"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 {
		log.Fatal("usage: apidiff RECORDED.zip")
	}
	if err := run(os.Args[1]); err != nil {
		log.Fatal(err)
	}
}

func run(recording string) error {
	released, err := read(recording)
	if err != nil {
		return err
	}
	loaded, err := packages.Load(&packages.Config{Mode: packages.NeedName | packages.NeedTypes}, "./...")
	if err != nil {
		return err
	}
	if packages.PrintErrors(loaded) > 0 {
		return errors.New("the module does not compile")
	}
	current := &apidiff.Module{Path: released.Path}
	for _, p := range loaded {
		current.Packages = append(current.Packages, p.Types)
		for _, old := range released.Packages {
			if old.Path() == p.PkgPath {
				undoMoves(old, p.Types)
			}
		}
	}
	for _, old := range released.Packages {
		for _, imported := range old.Imports() {
			followInternal(imported, current.Packages)
		}
	}
	var breaks []error
	for _, change := range apidiff.ModuleChanges(released, current).Changes {
		if !change.Compatible && !rewordedHint.MatchString(change.Message) {
			breaks = append(breaks, errors.New(change.Message))
		}
	}
	return errors.Join(breaks...)
}

// Hints are message text, which may be reworded.
var rewordedHint = regexp.MustCompile(`\.Hint[A-Za-z]*: value changed`)

// read returns the public packages of a recording.
func read(path string) (*apidiff.Module, error) {
	archive, err := zip.OpenReader(path)
	if err != nil {
		return nil, err
	}
	defer archive.Close()
	module := new(apidiff.Module)
	for _, entry := range archive.File {
		data, err := fs.ReadFile(archive, entry.Name)
		if err != nil {
			return nil, err
		}
		switch name := strings.TrimSuffix(entry.Name, ".x"); {
		case name == "module":
			module.Path = string(data)
		case !strings.Contains(name+"/", "/internal/"):
			p, err := gcexportdata.Read(bytes.NewReader(data), token.NewFileSet(), map[string]*types.Package{}, name)
			if err != nil {
				return nil, err
			}
			module.Packages = append(module.Packages, p)
		}
	}
	if len(module.Packages) == 0 {
		return nil, errors.New(path + " has no public packages")
	}
	return module, nil
}

// undoMoves gives each type that has moved behind an alias its released package and name.
func undoMoves(released, current *types.Package) {
	for _, name := range released.Scope().Names() {
		was, _ := released.Scope().Lookup(name).(*types.TypeName)
		now, _ := current.Scope().Lookup(name).(*types.TypeName)
		if was == nil || now == nil || !was.Exported() || was.IsAlias() || !now.IsAlias() {
			continue
		}
		if moved, ok := types.Unalias(now.Type()).(*types.Named); ok && moved.Obj().Pkg() != nil {
			*moved.Obj() = *types.NewTypeName(now.Pos(), current, name, moved)
			// An unexported element type moves with its map and can have no alias.
			if m, ok := moved.Underlying().(*types.Map); ok {
				if elem, ok := m.Elem().(*types.Named); ok && !elem.Obj().Exported() && elem.Obj().Pkg() != nil {
					*elem.Obj() = *types.NewTypeName(now.Pos(), current, elem.Obj().Name(), elem)
				}
			}
		}
	}
}

// followInternal assigns the types of an internal package that is gone to the one with its name in the same internal directory.
func followInternal(released *types.Package, current []*types.Package) {
	root, _, internal := strings.Cut(released.Path(), "/internal/")
	at := slices.IndexFunc(current, func(p *types.Package) bool {
		return p.Name() == released.Name() && strings.HasPrefix(p.Path(), root+"/internal/")
	})
	if !internal || at < 0 || slices.ContainsFunc(current, func(p *types.Package) bool { return p.Path() == released.Path() }) {
		return
	}
	for _, name := range released.Scope().Names() {
		if was, ok := released.Scope().Lookup(name).(*types.TypeName); ok {
			*was = *types.NewTypeName(was.Pos(), current[at], name, was.Type())
		}
	}
}
