package podman

import (
	"bytes"
	"errors"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	specs "github.com/opencontainers/runtime-spec/specs-go"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command/commandtest"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/settings"
)

// recorded returns the recorded inspection after replacements in its text.
func recorded(t *testing.T, replace ...string) *inspection {
	t.Helper()
	data, err := os.ReadFile("../testdata/podman/inspect.json")
	dir := commandtest.Fake(t, map[string]string{"podman": `cat "$0.json"`})
	if err := errors.Join(err, os.WriteFile(dir+"/podman.json", []byte(strings.NewReplacer(replace...).Replace(string(data))), 0o600)); err != nil {
		t.Fatal(err)
	}
	c, err := client{}.inspect(t.Context(), "web")
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestRecordedFlags(t *testing.T) {
	config, err := oci.ReadConfig("../testdata/podman")
	if err != nil {
		t.Fatal(err)
	}
	all := recorded(t).flags(config, "shop", nil)
	flags, file, _ := hideVariables(all)
	for _, want := range []string{
		`--entrypoint=["sleep"]`, "--network=shop", "--network-alias=www", "--publish=8080:80/tcp", "--publish=40129:81/tcp", "--label=tier=front",
		"--hostname=web", "--cap-add=CAP_NET_ADMIN", "--restart=on-failure:3", "--pids-limit=0",
		"--volume=data:/data:nosuid,nodev,rbind,rprivate,rw", "--volume=/srv/local/conf:/conf:rbind,rprivate,ro",
	} {
		if !slices.Contains(flags, want) {
			t.Errorf("%s is not among %q", want, flags)
		}
	}
	if text := strings.Join(flags, " "); strings.Contains(text, "MODE") || strings.Contains(text, "alias=f17d") || !slices.Contains(strings.Fields(file), "MODE=test") {
		t.Errorf("flags %q, environment file %q", flags, file)
	}
}

func TestRecordedRefusals(t *testing.T) {
	for _, c := range []struct{ from, to, want string }{
		{"", "", ""},
		{`"Paused": false`, `"Paused": true`, "is paused"},
		{`"NetworkMode": "bridge"`, `"NetworkMode": "slirp4netns"`, "unsupported network mode"},
	} {
		if err := recorded(t, c.from, c.to).supported(); (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", c.to, err, c.want)
		}
	}
}

func TestReleasedSettings(t *testing.T) {
	source := recorded(t).releasedSettings()
	for _, c := range []struct {
		from, to string
		equal    bool
	}{
		{"f17d47adfaaf", "0123456789ab", true},
		{`"Privileged": false`, `"Privileged": true`, false},
		{`"Privileged": false`, `"Privileged": false, "OfALaterRelease": 1`, false},
	} {
		if equal := maps.Equal(source, recorded(t, c.from, c.to).releasedSettings()); equal != c.equal {
			t.Errorf("%s: equal is %v", c.to, equal)
		}
	}
}

func TestRecordedSettings(t *testing.T) {
	read := func(replace ...string) settings.Set {
		all, c := make(settings.Set), recorded(t, replace...)
		if err := c.addTo(all, c); err != nil {
			t.Fatal(err)
		}
		return all
	}
	for _, c := range []struct{ from, to, want string }{
		{"f17d47adfaaf", "0123456789ab", ""},
		{`"StopSignal": 15`, `"StopSignal": "SIGTERM"`, ""}, // as Podman 5 prints them
		{`"Entrypoint": "sleep"`, `"Entrypoint": ["sleep"]`, ""},
		{`"HostIp": ""`, `"HostIp": "0.0.0.0"`, ""},
		{`"StopSignal": 15`, `"StopSignal": "SIGINT"`, "Config.StopSignal is SIGTERM on the source and SIGINT on the destination"},
		{`"Name": "data"`, `"Name": "data", "SubPath": "public"`, "Mounts[/data].SubPath is not set on the source and public on the destination"},
		{`"Privileged": false`, `"OfALaterRelease": 7`, "HostConfig.OfALaterRelease is not set on the source and 7 on the destination"},
	} {
		if bytes.Equal(recorded(t).raw, recorded(t, c.from, c.to).raw) {
			t.Errorf("the recording lacks %s", c.from)
		}
		if got := strings.Join(settings.Differences(read(), read(c.from, c.to), defaults), "; "); got != c.want {
			t.Errorf("%s: got %q, want %q", c.to, got, c.want)
		}
	}
}

func TestSecretVariables(t *testing.T) {
	var c inspection
	c.Config.CreateCommand = strings.Fields("podman run --secret a,type=env --secret=source=b,type=env,target=B --secret file image prog --secret c,type=env")
	c.Config.Cmd, c.Config.Env = strings.Fields("prog --secret c,type=env"), []string{"b" + masked, "d" + masked}
	found := c.secrets(new(specs.Spec))
	if want := []secret{{name: "a", variable: "a", options: "type=env,target=a"}, {name: "b", variable: "B", options: "type=env,target=B"}}; !slices.Equal(found, want) {
		t.Errorf("got %+v", found)
	}
	if got := c.unknownSecret(found); got != "d" {
		t.Errorf("the unknown secret is %q", got)
	}
}

func TestLeaseRange(t *testing.T) {
	for want, ends := range map[string][2]string{"10.1.5.0/24": {"10.1.5.1", "10.1.5.255"}, "10.1.5.7-10.1.5.20": {"10.1.5.7", "10.1.5.20"}} {
		if got := leaseRange(netip.MustParseAddr(ends[0]), netip.MustParseAddr(ends[1])); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
