package oci

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/podop"
)

// TestRecordSample writes the gate files of two pods. tools/record-release runs it in a release's package.
func TestRecordSample(t *testing.T) {
	g := Gates{Host: &sandbox.Host{Dir: filepath.Join(os.Getenv("RECORD_DIR"), "pod-gate")}}
	containers := []podop.Container{{Name: "setup", Completed: true}, {Name: "app", PostStart: []string{"touch", "/ready"}}}
	if err := errors.Join(g.ExpectPod("waiting", containers), g.OpenPod("running", "/var/lib/kubelet/pods/running")); err != nil {
		t.Fatal(err)
	}
}
