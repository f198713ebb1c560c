package podman

import (
	"errors"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command/commandtest"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
)

// recorded returns the recorded inspection after replacements in its text.
func recorded(t *testing.T, replace ...string) *inspection {
	t.Helper()
	data, err := os.ReadFile("../testdata/podman/inspect.json")
	dir := commandtest.Fake(t, map[string]string{"podman": `cat "$0.json"`})
	if err := errors.Join(err, os.WriteFile(dir+"/podman.json", []byte(strings.NewReplacer(replace...).Replace(string(data))), 0o600)); err != nil {
		t.Fatal(err)
	}
	c, err := new(containerSpec).inspect(t.Context(), "web")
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
	all := recorded(t).flags(config, "shop")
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
		{`"Pod": ""`, `"Pod": "1234"`, "belongs to a pod"},
		{`"tier"`, `"PODMAN_SYSTEMD_UNIT"`, "would be restarted"},
		{`"NetworkMode": "bridge"`, `"NetworkMode": "slirp4netns"`, "unsupported network mode"},
	} {
		if err := recorded(t, c.from, c.to).supported(); (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", c.to, err, c.want)
		}
	}
}

func TestRecordedSettings(t *testing.T) {
	source := recorded(t).settings()
	for _, c := range []struct {
		from, to string
		equal    bool
	}{
		{"f17d47adfaaf", "0123456789ab", true},
		{`"Privileged": false`, `"Privileged": true`, false},
		{`"Privileged": false`, `"Privileged": false, "OfALaterRelease": 1`, false},
	} {
		if equal := maps.Equal(source, recorded(t, c.from, c.to).settings()); equal != c.equal {
			t.Errorf("%s: equal is %v", c.to, equal)
		}
	}
}
