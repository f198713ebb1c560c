package hook

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
)

// install makes a directory with one program, called it.
func install(t *testing.T, script string) string {
	t.Helper()
	dir := t.TempDir()
	if err := errors.Join(os.Chmod(dir, 0o700), os.WriteFile(filepath.Join(dir, "it"), []byte("#!/bin/sh\n"+script), 0o700)); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestEnds(t *testing.T) {
	t.Setenv("SECRET", "of the agent")
	for script, want := range map[string]string{
		`[ "$1 $(cat)$SECRET" = "pre-move {}" ]`:   "",
		`sleep 2 & exit 0`:                         "",
		`yes | head -n 100000; echo busy; exit 77`: "vetoed: busy",
		`echo broken >&2; exit 1`:                  "it: exit status 1: broken",
		`kill -9 $$`:                               "it: signal: killed: no output",
	} {
		err := Run(t.Context(), install(t, script), "it", migrate.PreMove, []byte("{}"))
		if _, vetoed := errors.AsType[*Veto](err); err != nil && err.Error() != want || err == nil && want != "" || vetoed != strings.HasPrefix(want, "vetoed") {
			t.Errorf("%s: %v", script, err)
		}
	}
}

func TestChildrenAreKilled(t *testing.T) {
	dir := install(t, `sleep 1000 >"$0.pipe" & wait`)
	pipe := filepath.Join(dir, "it.pipe")
	if err := unix.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- Run(ctx, dir, "it", migrate.PreMove, nil) }()
	child, err := os.Open(pipe) // when that has opened it
	if cancel(); err != nil {
		t.Fatal(err)
	}
	defer child.Close()
	if _, err := io.ReadAll(child); err != nil { // when it has ended
		t.Error(err)
	}
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}

func TestOnlyRootsProgramsRun(t *testing.T) {
	dir, open := install(t, ""), install(t, "")
	writable := install(t, "")
	if err := errors.Join(os.Chmod(open, 0o777), os.Chmod(filepath.Join(writable, "it"), 0o720), os.Symlink(filepath.Join(open, "it"), filepath.Join(dir, "link"))); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ dir, program, point, want string }{
		{"", "it", "aborted", "no hooks_dir"},
		{dir, "../" + filepath.Base(dir) + "/it", "aborted", "not a valid file name"},
		{dir, "/bin/true", "aborted", "not a valid file name"},
		{dir, "none", "aborted", "no such file"},
		{dir, "it", "--help", "unknown hook point"},
		{dir, "link", "aborted", "users other than root"},
		{open, "it", "aborted", "users other than root"},
		{writable, "it", "aborted", "users other than root"},
	} {
		if err := Run(t.Context(), c.dir, c.program, migrate.Point(c.point), nil); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
