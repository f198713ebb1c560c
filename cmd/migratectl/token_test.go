package main

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/trust"
)

func TestToken(t *testing.T) {
	c := clustertest.Start(t, 1)
	local := []string{"MIGRATE_SERVER=" + c.Config("one").HTTPSocket}
	code, secret, stderr := runWith(t, local, "token", "issue", "viewer", "board", "--host", "*-b", "--days", "2")
	if code != exitDone || !regexp.MustCompile(`^pagurus_board_\w{26}\n$`).MatchString(secret) || strings.Contains(stderr, "pagurus_") {
		t.Fatalf("it ends with %d, prints %q and says %s", code, secret, stderr)
	}
	private, public := filepath.Join(t.TempDir(), "private"), filepath.Join(t.TempDir(), "public")
	for path, mode := range map[string]os.FileMode{private: 0o600, public: 0o644} {
		if err := errors.Join(os.WriteFile(path, []byte(secret), mode), os.Chmod(path, mode)); err != nil {
			t.Fatal(err)
		}
	}
	remote := []string{"MIGRATE_SERVER=" + c.TokenAddress("one"), "MIGRATE_CA=" + c.CA.Files(t, trust.RoleViewer, "nobody").CA}
	for _, step := range []struct {
		env  []string
		args string
		code int
		says string // a regular expression, of both streams
	}{
		{local, "token ls", exitDone, `\nboard +viewer +\*-b +all +local +20`},
		{local, "token issue agent x", exitRefused, `role agent: .*operator, viewer`},
		{local, "token issue viewer x --days 400", exitRefused, `maximum token lifetime is 366 days`},
		{local, "token issue viewer x --host=", exitUsage, `--host must not be empty`},
		{local, "token issue viewer x --uid=", exitUsage, `--uid`},
		{local, "hosts --token-file " + private, exitUsage, `tokens cannot be used with a socket`},
		{remote, "hosts --token-file " + private, exitDone, `^HOST.*\nhost-b .*\nmigratectl: this list is limited by permissions.*\n$`},
		{append(remote, "MIGRATE_TOKEN="+secret), "label host-b a=b", exitRefused, `use an operator token`},
		{remote, "hosts --token-file " + public, exitUsage, `chmod 600`},
		{local, "token revoke board", exitDone, `^Token board is revoked`},
		{local, "token revoke board", exitRefused, `no such token: board`},
		{remote, "hosts --token-file " + private, exitUsage, `was revoked`},
	} {
		code, stdout, stderr := runWith(t, step.env, strings.Fields(step.args)...)
		if t.Logf("$ migratectl %s\n%s%s", step.args, stdout, stderr); code != step.code || !regexp.MustCompile(step.says).MatchString(stdout+stderr) {
			t.Errorf("it should end with %d, not %d, and say %s", step.code, code, step.says)
		}
	}
}
