package chartcompat

import (
	"slices"
	"testing"

	"github.com/pagurus-project/pagurus/internal/compat"
)

type crd struct {
	Spec struct {
		Group, Scope string
		Names        struct {
			Kind, ListKind, Plural, Singular string
			ShortNames                       []string
		}
		Versions []version
	}
}

type version struct {
	Name         string
	Served       bool
	Schema       struct{ OpenAPIV3Schema object }
	Subresources object
}

func (c crd) names() []string {
	n := c.Spec.Names
	return append([]string{c.Spec.Group, c.Spec.Scope, n.Kind, n.ListKind, n.Plural, n.Singular}, n.ShortNames...)
}

func TestReleasedCRD(t *testing.T) {
	compat.Gate{Files: "chart/crds/*", Since: compat.Third, Check: checkCRD, Breaks: []compat.Break{
		{Old: "name: v1alpha1", New: "name: v1alpha0", Want: "v1alpha0 is no longer served"},
		{Old: "served: true", New: "served: false", Want: "no versions to check"},
		{Old: "- pm", New: "- pmig", Want: "the names changed"},
		{Old: "scale:", New: "dropped:", Want: "subresources.dropped is"},
		{Old: "wasReady:", New: "dropped:", Want: "status.step.dropped was removed"},
		{Old: "type: boolean", New: "type: string", Want: "spec.strict: type changed"},
		{Old: "- 0", New: "- 1", Want: "spec.replicas: enum changed"},
		{Old: "maxLength: 64", New: "maxLength: 6400", Want: "spec.podUID: maxLength changed"},
		{Old: "- podName", New: "", Want: "spec: required changed"},
	}}.Run(t)
}

func checkCRD(t testing.TB, r compat.Release, name string) {
	released, current := load[crd](t, r, name)
	if !subset(released.names(), current.names()) {
		t.Errorf("the names changed from %q to %q", released.names(), current.names())
	}
	served := slices.DeleteFunc(released.Spec.Versions, func(v version) bool { return !v.Served })
	if len(served) == 0 {
		t.Errorf("%s has no versions to check", name)
	}
	for _, was := range served {
		at := slices.IndexFunc(current.Spec.Versions, func(v version) bool { return v.Name == was.Name && v.Served })
		if at < 0 {
			t.Errorf("%s is no longer served", was.Name)
			continue
		}
		now := current.Spec.Versions[at]
		checkSchema(t, was.Name, was.Schema.OpenAPIV3Schema, now.Schema.OpenAPIV3Schema)
		if len(was.Subresources) > 0 {
			compat.Preserved(t, was.Name+" subresources", was.Subresources, now.Subresources)
		}
	}
}
