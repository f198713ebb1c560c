package supervisor

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestLoaded(t *testing.T) {
	for name, c := range map[string]struct{ script, want, problem string }{
		"slow":    {"/bin/sleep 2.2; echo always", "always", ""},
		"failing": {"echo no bus >&2; exit 1", "", "no bus"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			t.Setenv("PATH", dir)
			if err := os.WriteFile(filepath.Join(dir, "systemctl"), []byte("#!/bin/sh\n"+c.script), 0o700); err != nil {
				t.Fatal(err)
			}
			got, err := machine("/").loaded(t.Context(), "a.service", "")
			if got != c.want || (err == nil) != (c.problem == "") || err != nil && !strings.Contains(err.Error(), c.problem) {
				t.Errorf("got %q, %v; want %q, %q", got, err, c.want, c.problem)
			}
		})
	}
}

func TestUnreadableCgroupIsAnError(t *testing.T) {
	m := recorded(t, map[string]string{
		"proc/1/stat": statLine(1, "systemd", 0), "proc/812/stat": statLine(812, "program", 1), "proc/812/cgroup/directory": "",
	})
	if s, err := m.supervisorOf(812); err == nil {
		t.Errorf("got %v, want an error", s)
	}
}
