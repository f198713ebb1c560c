package browsertest

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// Run runs a test script in Chromium against a sign-in URL. env holds further NAME=VALUE pairs for the script.
func Run(t *testing.T, script, url string, env ...string) {
	t.Helper()
	testenv.Tool(t, "npm")
	chromium := testenv.Tool(t, cmp.Or(os.Getenv("CHROMIUM"), "chromium"))
	goMod, err := exec.CommandContext(t.Context(), "go", "env", "GOMOD").Output()
	if err != nil {
		t.Fatalf("locating the module: %v", err)
	}
	cmd := exec.CommandContext(t.Context(), filepath.Join(filepath.Dir(string(goMod)), "tools", "dashboard"), "test", script)
	cmd.Env = append(os.Environ(), "CHROMIUM="+chromium, "SIGN_IN_URL="+url, fmt.Sprint("TIMEOUT_MS=", testenv.Timeout.Milliseconds()))
	cmd.Env = append(cmd.Env, env...)
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	if err := cmd.Run(); err != nil {
		t.Fatalf("%s: %v", script, err)
	}
}
