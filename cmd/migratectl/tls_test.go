package main

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// mustSay runs migratectl; says is a regular expression, of both streams.
func mustSay(t *testing.T, env []string, args string, code int, says string) {
	t.Helper()
	got, stdout, stderr := runWith(t, env, strings.Fields(args)...)
	if got != code || !regexp.MustCompile(says).MatchString(stdout+stderr) {
		t.Fatalf("migratectl %s should end with %d, not %d, and say %s:\n%s%s", args, code, got, says, stdout, stderr)
	}
}

// unmasked runs the rest of a test in an empty directory, where files get the mode that is asked for.
func unmasked(t *testing.T) {
	t.Helper()
	t.Chdir(t.TempDir())
	before := unix.Umask(0)
	t.Cleanup(func() { unix.Umask(before) })
}

func mustHaveMode(t *testing.T, path string, want os.FileMode) {
	t.Helper()
	if info, err := os.Stat(path); err != nil {
		t.Error(err)
	} else if got := info.Mode().Perm(); got != want {
		t.Errorf("%s has mode %o, want %o", path, got, want)
	}
}

// What is in the files. What is printed and what is refused is in tls.txtar.
func TestTLSFiles(t *testing.T) {
	unmasked(t)
	mustSay(t, nil, "tls init --dir ca", exitDone, `authority`)
	for _, tt := range []struct{ args, file, uri, shown string }{
		{"agent host-a", "agent-host-a", "pagurus://agent/host-a", `agent +host-a +- +-`},
		{"viewer eve --host db", "viewer-eve", "pagurus://viewer/eve?host=db", `viewer +eve +db +-`},
		{"operator root --uid 0", "operator-root", "pagurus://operator/root?uid=0", `operator +root +- +0`},
		{
			"operator otto --host web-* --host db --uid 1000,33", "operator-otto",
			"pagurus://operator/otto?host=web-%2A&host=db&uid=1000&uid=33", `operator +otto +web-\* db +1000 33`,
		},
	} {
		cert, key := filepath.Join("ca", tt.file+".pem"), filepath.Join("ca", tt.file+".key")
		for _, step := range []struct {
			args  string
			valid time.Duration
		}{
			{"issue --days 2 " + tt.args, 2 * day},
			{"renew --days 30 " + cert, 30 * day},
		} {
			before := time.Now().Truncate(time.Second)
			mustSay(t, nil, "tls --dir ca "+step.args, exitDone, tt.shown)
			pair, err := tls.LoadX509KeyPair(cert, key) // which have to fit
			if err != nil {
				t.Fatal(err)
			}
			if uris := pair.Leaf.URIs; len(uris) != 1 || uris[0].String() != tt.uri {
				t.Errorf("%s: it is for %v, want %s", step.args, uris, tt.uri)
			}
			expires := pair.Leaf.NotAfter
			if from := expires.Add(-step.valid); from.Before(before) || from.After(time.Now()) {
				t.Errorf("%s: it expires at %v", step.args, expires)
			}
			mustSay(t, nil, "tls show "+cert, exitDone, `\.pem +`+tt.shown+` +`+expires.Format(time.DateOnly))
			mustHaveMode(t, cert, 0o644)
			mustHaveMode(t, key, 0o600)
		}
	}
	for path, mode := range map[string]os.FileMode{"ca": 0o700, "ca/ca.pem": 0o644, "ca/ca.key": 0o600, "ca/gossip.key": 0o600} {
		mustHaveMode(t, path, mode)
	}

	// A limit that cannot be kept is not left out.
	for _, flag := range []string{"--host=", "--uid=", "--uid=4294967295", "--uid=4294967296"} {
		mustSay(t, nil, "tls issue --dir ca operator anna "+flag, exitUsage, `--host|--uid`)
	}
}
