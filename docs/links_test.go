// Package docs_test checks the repository's Markdown files against each other
// and against the code.
package docs_test

import (
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/google/go-cmp/cmp"
	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/ast"
	"github.com/yuin/goldmark/extension"
	"github.com/yuin/goldmark/text"
)

var repository = os.DirFS("..")

// A page is the checkable content of a Markdown file.
type page struct {
	links   []string
	anchors []string
	code    []string // code spans
}

func read(t *testing.T, tree fs.FS, name string) []byte {
	t.Helper()
	content, err := fs.ReadFile(tree, name)
	if err != nil {
		t.Fatal(err)
	}
	return content
}

// pages parses every Markdown file outside hidden and build directories.
func pages(t *testing.T, tree fs.FS) map[string]*page {
	t.Helper()
	all := make(map[string]*page)
	err := fs.WalkDir(tree, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (name == "dist" || name == "vendor" || entry.Name() == "node_modules" || name != "." && name[0] == '.'):
			return fs.SkipDir
		case path.Ext(name) == ".md":
			source := read(t, tree, name)
			parser := goldmark.New(goldmark.WithExtensions(extension.Table)).Parser()
			all[name] = &page{}
			all[name].collect(parser.Parse(text.NewReader(source)), source)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// collect adds the content of node to the page and returns its plain text.
func (p *page) collect(node ast.Node, source []byte) string {
	var plain strings.Builder
	for child := node.FirstChild(); child != nil; child = child.NextSibling() {
		plain.WriteString(p.collect(child, source))
	}
	switch node := node.(type) {
	case *ast.Text:
		plain.Write(node.Value(source))
	case *ast.Link:
		p.links = append(p.links, string(node.Destination))
	case *ast.Image:
		p.links = append(p.links, string(node.Destination))
	case *ast.Heading:
		p.addAnchor(plain.String())
	case *ast.CodeSpan:
		p.code = append(p.code, plain.String())
	}
	return plain.String()
}

var punctuation = regexp.MustCompile(`[^\pL\pN _-]`)

// addAnchor names a heading as GitHub does.
func (p *page) addAnchor(heading string) {
	base := strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(heading), ""), " ", "-")
	anchor := base
	for n := 1; slices.Contains(p.anchors, anchor); n++ {
		anchor = fmt.Sprintf("%s-%d", base, n)
	}
	p.anchors = append(p.anchors, anchor)
}

// brokenLinks lists links to missing files and headings. It does not fetch
// external URLs, so that the result does not depend on the network.
func brokenLinks(tree fs.FS, all map[string]*page) []string {
	valid := func(name, link string) bool {
		target, err := url.Parse(link)
		if err != nil || target.IsAbs() {
			return err == nil
		}
		if target.Path != "" {
			name = path.Join(path.Dir(name), target.Path)
		}
		if target.Fragment != "" {
			return all[name] != nil && slices.Contains(all[name].anchors, target.Fragment)
		}
		_, err = fs.Stat(tree, name)
		return err == nil
	}
	var broken []string
	for name, p := range all {
		for _, link := range p.links {
			if !valid(name, link) {
				broken = append(broken, name+": "+link)
			}
		}
	}
	slices.Sort(broken)
	return broken
}

func TestLinks(t *testing.T) {
	const index = "docs/README.md"
	all := pages(t, repository)
	for _, link := range brokenLinks(repository, all) {
		t.Errorf("%s: no such file or heading", link)
	}
	for name := range all {
		if path.Dir(name) == "docs" && name != index && !slices.Contains(all[index].links, path.Base(name)) {
			t.Errorf("%s does not link to %s", index, name)
		}
	}
}

func TestBrokenLinksAreFound(t *testing.T) {
	tree := fstest.MapFS{
		"a.md": {Data: []byte("# Is `/dev/shm` set-up?\n# Twice\n# Twice\n```\n# comment\n[code](ignored)\n```\n[ok](#twice) [bad](#comment)")},
		"d/b.md": {Data: []byte("[ok](../a.md#is-devshm-set-up) [ok](../a.md#twice-1) [ok](../d) [ok](https://example.org/#x)\n" +
			"[bad](../a.md#twice-2) ![bad](x.png) [bad][ref]\n\n[ref]: a.md\n\n| T |\n| - |\n| [bad](c.md#x) |\n")},
	}
	want := []string{"a.md: #comment", "d/b.md: ../a.md#twice-2", "d/b.md: a.md", "d/b.md: c.md#x", "d/b.md: x.png"}
	if diff := cmp.Diff(want, brokenLinks(tree, pages(t, tree))); diff != "" {
		t.Errorf("broken links (-want +got):\n%s", diff)
	}
}
