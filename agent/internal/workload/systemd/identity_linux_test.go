package systemd

import (
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/agent/internal/conffiles"
)

func TestEvidenceOfHostName(t *testing.T) {
	for _, c := range []struct {
		name, given, path, settings string
		refused                     bool
	}{
		{name: "web-1", path: "/nowhere/state.WEB-1/a", refused: true},
		{name: "web-1", given: "--node=web-1.example.org", refused: true},
		{name: "mail", path: "/nowhere/rabbit@mail", refused: true},
		{name: "web-1", given: "NODE=web-1", refused: true},
		{name: "web-1", given: "HAPROXY_LOCALPEER=web-1"},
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

func TestSpecifiersOfHostName(t *testing.T) {
	for setting, want := range map[string]string{
		"ExecStart=/bin/app --node %H": "s/%H/",
		"StateDirectory=app/%l":        "s/%l/web-1/g",
		"ExecStart=/bin/app --node %q": "replace each %q",
		"ExecStart=/bin/date +%%H":     "",
		"Environment=HOSTNAME=%H":      "",
		"SyslogIdentifier=app-%H":      "",
	} {
		units := conffiles.Files{"/etc/systemd/system/app.service": "[Service]\n" + setting + "\n"}
		var hint string
		var err error
		if found := (dependence{On: hostName, Value: "web-1"}).inUnits(units); len(found) > 0 {
			hint, err = found[0].remedy("other", "")
		}
		if err != nil || !strings.Contains(hint, want) || want == "" && hint != "" {
			t.Errorf("%s: the hint is %q (%v), want %q", setting, hint, err, want)
		}
	}
}
