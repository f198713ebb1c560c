package workload

import (
	"encoding/json"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// Each manager claims the containers of its own supervisor, and no others. Docker would have to ask its daemon.
func TestRecordedSupervisors(t *testing.T) {
	managers := NewManagers().finders[0].(container.Finder)
	for _, owner := range []string{"podman", "containerd"} {
		line, err := os.ReadFile("testdata/" + owner + "/parent")
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range managers {
			f := &sandbox.Found{PID: os.Getpid(), Supervisor: os.Getpid(), Arguments: strings.Split(string(line), "\n")}
			err := m.Claim(t.Context(), []*sandbox.Found{f})
			if claimed := f.Manager == m.Name() && f.Name == "web" && f.ID != "" && f.Bundle != ""; err != nil || claimed != (m.Name() == owner) {
				t.Errorf("%s, offered a container of %s: %+v, %v", m.Name(), owner, f, err)
			}
		}
	}
}

// The plan is a stored format. This one is as release 5088287 writes it.
func TestPlanRoundTrip(t *testing.T) {
	const stored = `{"managed":{"instance":{"manager":"podman","name":"web","id":"f17d","spec":{"Image":"nginx"},"migration":"m1",` +
		`"created":[{"name":"data","path":"/data"}]},"view":{"pid":7,"start":9,"namespaces":["net","pid"]},` +
		`"network":{"Addresses":["10.88.0.2/16"],"Shared":false,"NAT":null},"nat":{"pending":true}},"engine":{"migration":"m1"}}`
	var saved json.RawMessage
	var m migration
	p, err := engine.DecodePlan[storedPlan](json.RawMessage(stored))
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(m.recover(NewManagers(), p, func(data json.RawMessage) error { saved = data; return nil }), m.save()); err != nil || string(saved) != stored {
		t.Errorf("got %s, %v", saved, err)
	}
	if w, err := m.sandbox.Encode(); err != nil || w.Name != "web" || !w.Container() || w.Network == nil {
		t.Errorf("the recovered sandbox is %+v, %v", w, err)
	}
}

func TestUnknownManagerAndBadName(t *testing.T) {
	target := &Target{Managers: NewManagers()}
	target.Managers.host.Dir = t.TempDir()
	for _, c := range []struct{ manager, name, spec, want string }{
		{"lxc", "web", "{}", "does not support the manager"},
		{"podman", "--all", "{}", "not a valid name"},
		{"podman", "web", "{", "invalid configuration"},
	} {
		blockers, _, err := target.Check(t.Context(), &image.Image{Workload: &image.Workload{Manager: c.manager, Name: c.name, Spec: []byte(c.spec)}}, migrate.Options{})
		if err != nil || len(blockers) != 1 || !strings.Contains(blockers[0].Detail, c.want) {
			t.Errorf("%+v: %v, %v", c, blockers, err)
		}
	}
}
