package coordinator_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/coordinator/clustertest/agenttest"
	"github.com/pagurus-project/pagurus/trust"
)

// TestContract generates a client from the document that a coordinator serves, and has testdata/contract ask for everything by it.
// The first run on a machine fetches and compiles the generator.
func TestContract(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	run := func(env []string, args ...string) {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
		cmd.Dir, cmd.Env = dir, append(append(os.Environ(), "CGO_ENABLED=0", "GOWORK=off"), env...)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
	}
	c := withHosts(t, 1, []int{2, 3, 4, 5}, "host-c")
	once(c.World, "host-c", agenttest.Run, c.Agent("host-c").Kill)
	_, document := get(t, c, "one", "eve", "/openapi.json")
	must(t, os.CopyFS(dir, os.DirFS("testdata/contract")), os.WriteFile(filepath.Join(dir, "openapi.json"), []byte(document), 0o600))
	run(nil, "go", "generate")
	run(nil, "go", "test", "-c", "-vet=off", "-ldflags=-s", "-o", "routes.test")

	files, three := c.CA.Files(t, trust.RoleOperator, "anna"), clustertest.Start(t, 3)
	run([]string{
		"CONTRACT_CA=" + files.CA, "CONTRACT_CERT=" + files.Cert, "CONTRACT_KEY=" + files.Key,
		fmt.Sprint("CONTRACT_SERVER=127.0.0.1:", c.Config("one").HTTPPort), "CONTRACT_TOKEN_SERVER=" + c.TokenAddress("one"),
		"CONTRACT_SOCKET_OF_THREE=" + three.Config("one").HTTPSocket,
	}, "./routes.test")
}
