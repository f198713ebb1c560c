package oci

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"testing"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/podop"
)

// The wrapper lets no container of a replacement pod reach the runtime before the pod has arrived.
func TestPodScript(t *testing.T) {
	g, bundle := Gates{&sandbox.Host{Dir: t.TempDir()}}, t.TempDir()
	if err := errors.Join(g.ExpectPod("aa", nil), g.OpenPod("aab", bundle), g.OpenPod("cc", bundle+"/deleted"), g.SweepPods(func(string) bool { return false })); err != nil {
		t.Fatal(err)
	}
	imitations := []string{`A=,"` + TypeKey + `":"sandbox"`, `B={"` + PodUIDKey + `":"aab"`, `C=,"` + podop.Annotation + `":"1"`}
	for _, test := range []struct {
		uid, kind          string
		replacement, gated bool
	}{
		{"aa", "container", true, true},
		{"cc", "container", true, true},
		{"aab", "container", true, false},
		{"aa", "sandbox", true, false},
		{"aa", "container", false, false},
	} {
		config := specs.Spec{Process: &specs.Process{Env: imitations}, Annotations: map[string]string{TypeKey: test.kind, PodUIDKey: test.uid}}
		if test.replacement {
			config.Annotations[podop.Annotation] = "1"
		}
		data, _ := json.Marshal(config)
		written := os.WriteFile(bundle+"/config.json", data, 0o600)
		cmd := exec.Command("sh", "-c", podScript)
		cmd.Env = []string{"dir=" + g.Host.Dir, "bundle=" + bundle, "agent=/bin/echo", "runtime=/bin/true"}
		if out, err := cmd.CombinedOutput(); written != nil || err != nil || bytes.HasPrefix(out, []byte(PodGateCommand)) != test.gated {
			t.Errorf("%+v: %q, %v, %v", test, out, written, err)
		}
	}
}
