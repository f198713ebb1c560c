package compat

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
)

func TestReleasedOpenAPI(t *testing.T) {
	t.Parallel()
	current := decode(t, get(t, startCoordinator(t, nil), "/openapi.json"))
	Gate{
		Files: "openapi.json.gz",
		Check: func(t testing.TB, r Release, name string) {
			released, _ := decode(t, r.File(t, name)).(map[string]any)
			if routes, _ := released["paths"].(map[string]any); len(routes) == 0 {
				t.Fatalf("%s has no routes", name)
			}
			for _, change := range breakingChanges(released, current) {
				t.Error(change)
			}
		},
		Breaks: []Break{
			{Old: `"/v1/hosts"`, New: `"/v1/dropped"`, Want: "removed or changed: paths /v1/dropped"},
			{Old: `"required":`, New: `"example":`, Want: "newly required"},
			{Old: `"paths":`, New: `"example":`, Want: "has no routes"},
		},
	}.Run(t)
}

func TestBreakingChanges(t *testing.T) {
	const released = `{
		"paths": {"/a": {"post": {"description": "text", "parameters": [{"name": "q", "in": "query"}],
			"requestBody": {"schema": {"$ref": "#/components/schemas/A"}}}}},
		"components": {"schemas": {"A": {"required": [], "properties": {"description": {"type": "string", "enum": ["x"]}}}}}}`
	for _, c := range []struct {
		from, to string
		breaks   bool
	}{
		{`"text"`, `"other text"`, false},
		{`["x"]`, `["w", "x"]`, false},
		{`"properties": {`, `"properties": {"new": {"required": ["n"]}, `, false},
		{`"parameters": [`, `"parameters": [{"name": "new"}, `, false},
		{`"parameters": [`, `"parameters": [{"name": "new", "required": true}, `, true},
		{`"required": []`, `"required": ["description"]`, true},
		{`"/a"`, `"/b"`, true},
		{`"post"`, `"put"`, true},
		{`"q"`, `"r"`, true},
		{`"description": {`, `"renamed": {`, true},
		{`"string"`, `"integer"`, true},
		{`["x"]`, `["y"]`, true},
	} {
		current := strings.Replace(released, c.from, c.to, 1)
		if got := breakingChanges(decode(t, []byte(released)), decode(t, []byte(current))); (len(got) > 0) != c.breaks {
			t.Errorf("replacing %s with %s: got %q", c.from, c.to, got)
		}
	}
}

// breakingChanges compares two OpenAPI documents. Everything but prose must
// remain. Additions must be optional, because neither released clients nor
// released servers send them.
func breakingChanges(released, current any) (changes []string) {
	before, after := map[string]bool{}, map[string]bool{}
	flatten(before, "", released)
	flatten(after, "", current)
	for _, fact := range slices.Sorted(maps.Keys(before)) {
		if !after[fact] {
			changes = append(changes, "removed or changed:"+fact)
		}
	}
	for _, fact := range slices.Sorted(maps.Keys(after)) {
		owner, _, required := strings.Cut(fact, " required = ")
		owner, _, _ = strings.Cut(owner, " parameters ")
		if required && before[strings.TrimSuffix(owner, " requestBody")] && !before[fact] {
			changes = append(changes, "newly required:"+fact)
		}
	}
	return changes
}

// flatten adds the path of each object and value to facts. Arrays count as sets.
func flatten(facts map[string]bool, at string, node any) {
	prose := []string{"description", "summary", "title", "example", "examples", "info", "tags"}
	switch node := node.(type) {
	case map[string]any:
		if name, ok := node["name"].(string); ok {
			at += " " + name
		}
		facts[at] = true
		for key, child := range node {
			if strings.HasSuffix(at, " properties") || !slices.Contains(prose, key) {
				flatten(facts, at+" "+key, child)
			}
		}
	case []any:
		for _, child := range node {
			flatten(facts, at, child)
		}
	default:
		facts[fmt.Sprint(at, " = ", node)] = true
	}
}
