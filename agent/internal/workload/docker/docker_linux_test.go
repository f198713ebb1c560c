package docker

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/inventory/survey"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/settings"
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

func TestRecordedEndpoint(t *testing.T) {
	c := recorded(t)
	spec := containerSpec{HostConfig: c.HostConfig}
	spec.pinPorts(c)
	e := describeEndpoint(c, sandbox.Network{Name: "shop"})
	ports := oci.Field[map[string][]struct{ HostPort string }](spec.HostConfig, "PortBindings")
	for what, values := range map[string][2]any{
		"aliases without the short ID": {e.Aliases, []string{"www", "web"}},
		"address":                      {fmt.Sprint(e.Addresses, e.Pinned), "[172.18.0.2] false"},
		"derived MAC address":          {e.MAC, ""},
		"requested port":               {ports["80/tcp"][0].HostPort, "8080"},
		"port that Docker chose":       {ports["81/tcp"][0].HostPort, "32768"},
	} {
		if diff := gocmp.Diff(values[1], values[0]); diff != "" {
			t.Errorf("%s: %s", what, diff)
		}
	}
}

func TestRecordedSettings(t *testing.T) {
	data, err := os.ReadFile("../testdata/docker/inspect.json")
	if err != nil {
		t.Fatal(err)
	}
	read := func(replace ...string) settings.Set {
		all := make(settings.Set)
		if err := addInspection(all, []byte(strings.Trim(strings.NewReplacer(replace...).Replace(string(data)), "[]\n"))); err != nil {
			t.Fatal(err)
		}
		return all
	}
	for _, c := range []struct{ from, to, want string }{
		{"d68faeafa8c4", "0123456789ab", ""},
		{"172.18.0.", "172.19.0.", ""},
		{"/srv/local/docker/docker", "/var/lib/docker", ""},
		{"MODE=test", "MODE=secret", "Config.Env[MODE] has another value on the destination"},
		{`"www"`, `"www", "more"`, "Networks.shop.Aliases[more] is not set on the source and set on the destination"},
		{`"Privileged": false`, `"OfALaterRelease": 7`, "HostConfig.OfALaterRelease is not set on the source and 7 on the destination"},
	} {
		if got := strings.Join(settings.Differences(read(), read(c.from, c.to), defaults), "; "); got != c.want {
			t.Errorf("%s: got %q, want %q", c.to, got, c.want)
		}
	}
}

func TestFreeBelow(t *testing.T) {
	for _, c := range []struct {
		pool, used, wanted string
		want               int
	}{
		{`"Subnet": "10.1.0.0/16"`, "", "10.1.0.2", 0},
		{`"Subnet": "10.1.0.0/16"`, "10.1.0.3/16", "10.1.0.5", 2},
		{`"Subnet": "10.1.0.0/16", "Gateway": "10.1.0.254", "AuxiliaryAddresses": {"a": "10.1.0.2"}`, "", "10.1.0.4", 2},
		{`"Subnet": "10.1.0.0/16", "Gateway": "10.1.0.1", "IPRange": "10.1.5.0/24"`, "", "10.1.5.1", 1},
		{`"Subnet": "10.1.0.0/16"`, "", "10.1.9.9", 0}, // too many
	} {
		var n occupancy
		if err := json.Unmarshal(fmt.Appendf(nil, `{"IPAM": {"Config": [{%s}]}, "Containers": {"c": {"IPv4Address": %q}}}`, c.pool, c.used), &n); err != nil {
			t.Fatal(err)
		}
		if got := n.freeBelow(netip.MustParseAddr(c.wanted)); got != c.want {
			t.Errorf("%+v: got %d", c, got)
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
