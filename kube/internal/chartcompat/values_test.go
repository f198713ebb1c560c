package chartcompat

import (
	"reflect"
	"testing"

	"github.com/pagurus-project/pagurus/internal/compat"
)

// Every released value keeps its name and type. Its default may change.
func TestReleasedValues(t *testing.T) {
	compat.Gate{
		Files: "chart/values.yaml",
		Since: compat.Third,
		Check: func(t testing.TB, r compat.Release, name string) {
			released, current := load[object](t, r, name)
			if len(released) == 0 {
				t.Errorf("%s has no values to check", name)
			}
			checkValues(t, "values", released, current)
		},
		Breaks: []compat.Break{
			{Old: "configure:", New: "dropped:", Want: "containerd.dropped was removed"},
			{Old: "replicas: 2", New: "replicas: two", Want: "controller.replicas changed from string"},
			{Old: "\n", New: "\n#", Want: "no values to check"},
		},
	}.Run(t)
}

func checkValues(t testing.TB, at string, released, current object) {
	for key, was := range released {
		switch now, ok := current[key]; {
		case !ok:
			t.Errorf("%s.%s was removed", at, key)
		case was != nil && reflect.TypeOf(was) != reflect.TypeOf(now):
			t.Errorf("%s.%s changed from %T to %T", at, key, was, now)
		default:
			checkValues(t, at+"."+key, as[object](was), as[object](now))
		}
	}
}

// Helm still accepts every values file that a release accepted.
func TestReleasedValuesSchema(t *testing.T) {
	compat.Gate{
		Files: "chart/values.schema.json",
		Since: compat.Third,
		Check: func(t testing.TB, r compat.Release, name string) {
			released, current := load[object](t, r, name)
			checkSchema(t, "values", released, current)
		},
		Breaks: []compat.Break{
			{Old: `"linger"`, New: `"dropped"`, Want: "values.dropped was removed"},
			{Old: `"Never"`, New: `"Never", "Dropped"`, Want: "imagePullPolicy: enum changed"},
			{Old: `"properties"`, New: `"example"`, Want: "no fields to check"},
		},
	}.Run(t)
}
