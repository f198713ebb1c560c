package docker

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/inventory/survey"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
)

func recorded(t *testing.T) *inspection {
	t.Helper()
	var all []inspection
	data, err := os.ReadFile("../testdata/docker/inspect.json")
	if err := errors.Join(err, json.Unmarshal(data, &all)); err != nil {
		t.Fatal(err)
	}
	return &all[0]
}

func TestRecordedNetwork(t *testing.T) {
	for _, ownHostname := range []bool{true, false} {
		c := recorded(t)
		spec := containerSpec{Config: c.Config, HostConfig: c.HostConfig}
		spec.noteNetwork(c, "d68faeafa8c44501", ownHostname)
		ports := oci.Field[map[string][]struct{ HostPort string }](spec.HostConfig, "PortBindings")
		for what, values := range map[string][2]any{
			"network":                      {spec.Network, "shop"},
			"aliases without the short ID": {spec.Aliases, []string{"www", "web"}},
			"requested port":               {ports["80/tcp"][0].HostPort, "8080"},
			"port that Docker chose":       {ports["81/tcp"][0].HostPort, "32768"},
			"host name":                    {spec.Config["Hostname"] != nil, ownHostname},
		} {
			if diff := gocmp.Diff(values[1], values[0]); diff != "" {
				t.Errorf("%s: %s", what, diff)
			}
		}
	}
}

func TestRecordedPorts(t *testing.T) {
	ports, err := recorded(t).publishedPorts()
	got := slices.Sorted(slices.Values(convert.Each(ports, func(p survey.Port) string { return fmt.Sprint(p.At, " ", p.UDP) })))
	if want := []string{"0.0.0.0:32768 false", "0.0.0.0:8080 false", "[::]:32768 false", "[::]:8080 false"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v", got, err)
	}
}
