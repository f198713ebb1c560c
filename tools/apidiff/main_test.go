package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path"
	"slices"
	"testing"

	"golang.org/x/exp/apidiff"
)

type onePackage struct{ *types.Package }

func (p onePackage) Import(string) (*types.Package, error) { return p.Package, nil }

func check(t *testing.T, name, body string, imported *types.Package) *types.Package {
	t.Helper()
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, "", "package "+path.Base(name)+";"+body, 0)
	if err != nil {
		t.Fatal(err)
	}
	p, err := (&types.Config{Importer: onePackage{imported}}).Check(name, files, []*ast.File{file}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestMovedTypes(t *testing.T) {
	const method = "; func (T) M() {}"
	for moved, breaks := range map[string]bool{
		"type T struct{ A, B int }" + method:       false,
		"type T struct{ A int }":                   true,
		"type T struct{ B int }" + method:          true,
		"type T struct{ A string }" + method:       true,
		"type T struct{ A int; b []int }" + method: true,
	} {
		released := check(t, "p", "type T struct{ A int }"+method, nil)
		current := check(t, "p", `import "q"; type T = q.T`, check(t, "q", moved, nil))
		undoMoves(released, current)
		changes := apidiff.Changes(released, current).Changes
		if slices.ContainsFunc(changes, func(c apidiff.Change) bool { return !c.Compatible }) != breaks {
			t.Errorf("%s: %v", moved, changes)
		}
	}
}

func TestMovedInternalPackage(t *testing.T) {
	for to, breaks := range map[string]bool{"m/internal/group/q": false, "m/internal/r": true, "m/other/internal/q": true} {
		was, now := check(t, "m/internal/q", "type T int", nil), check(t, to, "type T int", nil)
		released, current := check(t, "p", `import q "q"; type T = q.T`, was), check(t, "p", `import q "q"; type T = q.T`, now)
		followInternal(was, []*types.Package{now})
		if changes := apidiff.Changes(released, current).Changes; (len(changes) > 0) != breaks {
			t.Errorf("%s: %v", to, changes)
		}
	}
}
