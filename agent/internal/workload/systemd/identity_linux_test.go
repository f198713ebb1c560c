package systemd

import (
	"slices"
	"testing"
)

func TestEvidenceOfHostName(t *testing.T) {
	for _, c := range []struct {
		name, given, path, settings string
		refused                     bool
	}{
		{name: "web-1", path: "/nowhere/state.WEB-1/a", refused: true},
		{name: "web-1", given: "--node=web-1.example.org", refused: true},
		{name: "mail", path: "/nowhere/rabbit@mail", refused: true},
		{name: "web-1", path: "/nowhere/state.web-1", settings: "name = web-1"},
		{name: "web-1", path: "/nowhere/web-10"},
		{name: "web-1", path: "/nowhere/web-1-slow.log", given: "HOSTNAME=web-1"},
		{name: "web-1", path: "/nowhere/new/1700000000.V1I2.web-1"},
		{name: "db", path: "/nowhere/app.db", given: "--db=x"},
		{name: "app-2", path: "/nowhere/app-2"},
	} {
		refused := slices.ContainsFunc(dependence{On: hostName, Value: c.name}.inUse("app-2.service", []string{c.given}, []string{c.path}), func(e dependence) bool {
			same, _ := e.remedy(c.name, "")
			hint, err := e.remedy("other", c.settings)
			if err != nil || same != "" {
				t.Errorf("%+v: %v; on a host of the same name: %s", c, err, same)
			}
			return hint != ""
		})
		if refused != c.refused {
			t.Errorf("%+v: refused is %v", c, refused)
		}
	}
}
