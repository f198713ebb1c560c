package task

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

func TestCheckCPU(t *testing.T) {
	base, more := image.CPU{XStateBytes: 832}, image.CPU{XStateBytes: 832, Flags: []string{"hwp", "rtm", "sse4a"}}
	for name, tt := range map[string]struct {
		from, to         image.CPU
		ignore           []string
		process          image.Process
		blocker, warning string
	}{
		"same":              {from: more, to: more},
		"missing":           {from: more, to: base, blocker: "lacks rtm sse4a"},
		"partly ignored":    {from: more, to: base, ignore: []string{"rtm"}, blocker: "lacks sse4a"},
		"ignored":           {from: more, to: base, ignore: []string{"rtm", "sse4a"}, warning: "SIGILL"},
		"larger XSAVE area": {from: base, to: image.CPU{XStateBytes: 2696}, warning: "2696 bytes"},
		"AMX enabled":       {process: image.Process{XFeatures: askedFeatures}, blocker: "AMX"},
		"protection keys":   {process: image.Process{Memory: image.Memory{Keys: 2}}, blocker: "protection keys"},
	} {
		c := &kind.Check{Findings: &kind.Findings{}, Source: image.Host{CPU: tt.from}, Host: image.Host{CPU: tt.to}, IgnoreCPUFeatures: tt.ignore, Consent: migrate.Options{AllowDegraded: true}.Consent()}
		checkCPU(c)
		checkRegisters(c, &tt.process)
		for _, pair := range [][2]string{{fmt.Sprint(c.Blockers), tt.blocker}, {fmt.Sprint(c.Warnings), tt.warning}} {
			if got, want := pair[0], pair[1]; !strings.Contains(got, want) || want == "" && got != "[]" {
				t.Errorf("%s: got %s, want %q", name, got, want)
			}
		}
	}
}
