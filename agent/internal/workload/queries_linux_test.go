package workload

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// fakePrograms replaces the managers' programs with shell scripts, on a host that systemd seems to manage.
func fakePrograms(t *testing.T, scripts map[string]string) {
	t.Helper()
	dir, path, booted := t.TempDir(), searchPath, systemdDir
	t.Cleanup(func() { searchPath, systemdDir = path, booted })
	searchPath, systemdDir = dir+":/usr/bin:/bin", dir
	for name, script := range scripts {
		if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script+"\n"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
}

func TestMainPIDsOfSlowSystemd(t *testing.T) {
	fakePrograms(t, map[string]string{"systemctl": `sleep 2; printf 'MainPID=7\nId=a.service\n\nMainPID=0\nId=b.service\n'`})
	got, err := mainPIDs(t.Context(), "a.service", "b.service")
	if diff := cmp.Diff(map[string]int{"a.service": 7, "b.service": 0}, got); err != nil || diff != "" {
		t.Errorf("%v\n%s", err, diff)
	}
}

func TestFailedSystemdQueriesAreErrors(t *testing.T) {
	for name, c := range map[string]struct{ script, want string }{
		"failure":   {"echo 'Failed to connect to bus' >&2; exit 1", "Failed to connect to bus"},
		"no output": {":", "did not report"},
		"garbage":   {"echo MainPID=x", "did not report"},
	} {
		t.Run(name, func(t *testing.T) {
			fakePrograms(t, map[string]string{"systemctl": c.script})
			_, err1 := mainPIDs(t.Context(), "a.service")
			_, err2 := mainPID(t.Context(), "a.service")
			_, err3 := show(t.Context(), "a.service")
			for _, err := range []error{err1, err2, err3} {
				if err == nil || !strings.Contains(err.Error(), c.want) {
					t.Errorf("got %v, want %q", err, c.want)
				}
			}
		})
	}
}

func TestHangingProgramReportsTheCause(t *testing.T) {
	fakePrograms(t, map[string]string{"systemctl": `: >"$0.started"; exec sleep 1000`})
	ctx, cancel := context.WithCancelCause(t.Context())
	timeout := errors.New("timed out")
	started := filepath.Join(systemdDir, "systemctl.started")
	go func() {
		_ = await(ctx, "systemctl", func() (bool, error) { return exists(started), nil })
		cancel(timeout)
	}()
	if _, err := mainPIDs(ctx, "a.service"); !errors.Is(err, timeout) {
		t.Errorf("got %v, want the timeout", err)
	}
}

// Only exit code 1 of podman KIND exists means that the object is missing.
func TestPodmanCheck(t *testing.T) {
	spec, err := json.Marshal(podmanSpec{Image: "web", ImageID: "1234", Network: "net"})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ exits, want string }{
		{"image=0 container=1 network=0", ""},
		{"image=1 container=1 network=0", "does not have the image"},
		{"image=0 container=0 network=0", "already exists"},
		{"image=0 container=1 network=1", "does not have the network"},
		{"image=125 container=1 network=0", "database is locked"},
		{"image=0 container=125 network=0", "database is locked"},
		{"image=0 container=1 network=125", "database is locked"},
	} {
		t.Run(c.exits, func(t *testing.T) {
			fakePrograms(t, map[string]string{
				"runc":   "echo runc version 1.1.5",
				"podman": c.exits + `; [ $1 != --version ] || exec echo podman version 4.3.1; echo database is locked >&2; eval exit \$$2`,
			})
			err := new(Host).Check(t.Context(), &Instance{Manager: Podman, Name: "web", Spec: spec})
			if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}
