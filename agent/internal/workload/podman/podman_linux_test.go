package podman

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command/commandtest"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
)

// Only exit code 1 of podman KIND exists means that the object is missing.
func TestPodmanCheck(t *testing.T) {
	spec, err := json.Marshal(containerSpec{Image: "web", ImageID: "1234", Network: "net"})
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
			commandtest.Fake(t, map[string]string{
				"runc":   "echo runc version 1.1.5",
				"podman": c.exits + `; [ $1 != --version ] || exec echo podman version 4.3.1; echo database is locked >&2; eval exit \$$2`,
			})
			err := Manager{}.Check(t.Context(), &sandbox.Instance{Name: "web", Spec: spec})
			if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}
