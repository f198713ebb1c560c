package systemd

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command/commandtest"
)

func TestUnitsAtBoot(t *testing.T) {
	const triggered = "TriggeredBy=db.timer"
	for name, c := range map[string]struct {
		service, timer string
		want           []string
	}{
		"disabled":      {"UnitFileState=disabled", "", nil},
		"enabled":       {"UnitFileState=enabled WantedBy=multi-user.target", "", []string{"systemctl disable db.service"}},
		"wanted":        {"WantedBy=app.service", "", []string{"systemctl mask db.service"}},
		"bound":         {"BoundBy=app.service", "", []string{"systemctl mask db.service"}},
		"runtime mask":  {"LoadState=masked UnitFileState=masked-runtime", "", []string{"systemctl unmask --runtime db.service"}},
		"masked":        {"LoadState=masked WantedBy=app.service " + triggered, "UnitFileState=enabled", nil},
		"enabled timer": {triggered, "UnitFileState=enabled", []string{"systemctl disable --now db.timer"}},
		"static timer":  {triggered, "UnitFileState=static WantedBy=timers.target", []string{"systemctl mask --now db.timer"}},
		"unused timer":  {triggered, "UnitFileState=disabled WantedBy=db.service", nil},
		"both":          {"UnitFileState=enabled " + triggered, "UnitFileState=enabled", []string{"systemctl disable db.service", "systemctl disable --now db.timer"}},
		"local file": {"WantedBy=app.service FragmentPath=/etc/systemd/system/db.service", "", []string{
			"mv /etc/systemd/system/db.service /etc/systemd/system/db.service.moved && systemctl mask db.service",
		}},
	} {
		t.Run(name, func(t *testing.T) {
			commandtest.Fake(t, map[string]string{"systemctl": `case "$*" in
				*db.service) printf '%s\n' Id=db.service ` + c.service + `;;
				*db.timer) printf '%s\n' Id=db.timer ` + c.timer + `;;
				esac`})
			starts, err := (Manager{}).BootStarts(t.Context(), []string{"db.service"})
			var got []string
			for _, s := range starts {
				got = append(got, s.Remedy)
			}
			if diff := cmp.Diff(c.want, got); err != nil || diff != "" {
				t.Errorf("%v\n%s", err, diff)
			}
		})
	}
}

func TestFailedQueryOfATriggerIsAnError(t *testing.T) {
	commandtest.Fake(t, map[string]string{"systemctl": `case "$*" in *db.service) printf '%s\n' Id=db.service TriggeredBy=db.path;; *) echo no bus >&2; exit 1;; esac`})
	if starts, err := (Manager{}).BootStarts(t.Context(), []string{"db.service"}); err == nil || !strings.Contains(err.Error(), "no bus") {
		t.Errorf("got %v, %v", starts, err)
	}
}
