package containerdconf

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// Real releases of containerd judge the result, for files as installers and people write them.
func TestAdd(t *testing.T) {
	testenv.Long(t)
	for _, program := range []string{"containerd", "/opt/pagurus-runtimes/bin/containerd"} {
		run := func(file, verb string) string {
			path := filepath.Join(t.TempDir(), "config.toml")
			written := os.WriteFile(path, []byte(file), 0o600)
			out, err := exec.Command(testenv.Tool(t, program), "--config", path, "config", verb).Output()
			if err != nil || written != nil {
				t.Fatalf("%s: %v, %v, for:\n%s", program, err, written, file)
			}
			return string(out)
		}
		const short = "version = 2\n[plugins.\"io.containerd.grpc.v1.cri\".containerd.runtimes.runc]\nruntime_type = \"io.containerd.runc.v2\"\noptions = {SystemdCgroup = true}"
		full := strings.ReplaceAll(run("", "default"), "SystemdCgroup = false", "SystemdCgroup = true")
		for i, file := range []string{"", "# disabled_plugins = [\"cri\"]", "disabled_plugins = []\n", "version = 2", short, strings.ReplaceAll(short+"\n", "\n", "\r\n"), full} {
			before := run(file, "dump")
			added, err := Add(file, before, "/wrapper")
			after := run(added, "dump")
			_, _, handler, _ := runtimesOf(after)
			options := lookup(handler, "options")
			if err := errors.Join(err, Verify(before, after)); err != nil || options["BinaryName"] != "/wrapper" || (options["SystemdCgroup"] == true) != strings.Contains(file, "SystemdCgroup = true") {
				t.Errorf("%s, file %d: %v, with the handler %v", program, i, err, handler)
			}
			if again, err := Add(added, after, "/wrapper"); err != nil || again != added || !strings.Contains(added, file) {
				t.Errorf("%s, file %d: not stable: %v\n%s", program, i, err, again)
			}
		}
	}
}

func TestAddLeavesAlone(t *testing.T) {
	const runtimes = "version = 2\n[plugins.'io.containerd.grpc.v1.cri'.containerd.runtimes]\n"
	for file, problem := range map[string]string{
		runtimes + "pagurus = {runtime_type = 'own'}":                 "<nil>",
		runtimes + "runc = {runtime_type = 'io.containerd.runsc.v1'}": "not runc",
		runtimes + begin:  "is missing",
		"[plugins.cri]\n": "version 1",
	} {
		if got, err := Add(file, file, "/wrapper"); got != file || !strings.Contains(fmt.Sprint(err), problem) {
			t.Errorf("%s: got %q, %v", file, got, err)
		}
	}
}
