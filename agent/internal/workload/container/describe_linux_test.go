package container

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

func TestClassifyRecordedMounts(t *testing.T) {
	for _, c := range []struct {
		manager         string
		traits          Traits
		namespaces      string
		large           string
		layers, carried string
		upper           bool
	}{
		{"docker", Traits{HighLevel: true}, "ipc", "", "/ /dev/shm /scratch", "", true},
		{"docker", Traits{HighLevel: true}, "ipc", "/scratch", "/ /dev/shm", "/scratch", true},
		{"podman", Traits{HighLevel: true}, "ipc", "", "/ /scratch /dev/shm", "", true},
		{"podman", Traits{HighLevel: true}, "", "", "/ /scratch", "", true}, // /dev/shm is then the host's
		{"podman", Traits{}, "ipc", "", "/ /scratch", "", true},             // or any other bind mount
		{"containerd", Traits{}, "ipc", "/run", "/ /dev/shm", "/run", true},
		{"runc", Traits{}, "ipc", "", "/dev/shm", "", false},
	} {
		dir := "../testdata/" + c.manager
		config, err1 := oci.ReadConfig(dir)
		text, err2 := os.ReadFile(dir + "/mountinfo")
		mounts, err3 := procfs.ParseMounts(text)
		if err := errors.Join(err1, err2, err3); err != nil {
			t.Fatal(err)
		}
		m := &sandbox.Member{Instance: &sandbox.Instance{ID: regexp.MustCompile(`overlay-containers/(\w+)|$`).FindStringSubmatch(fmt.Sprint(config.Mounts))[1]}}
		c.traits.classify(&sandbox.Sandbox{Namespaces: strings.Fields(c.namespaces)}, m, config, mounts, func(path string) bool { return path == c.large })
		if strings.Join(m.Layers, " ") != c.layers || strings.Join(m.Carried, " ") != c.carried || (m.Upper != "") != c.upper {
			t.Errorf("%+v: layers %v, carried %v, upper %q", c, m.Layers, m.Carried, m.Upper)
		}
		if !slices.Contains(m.Mounts, "/dev/pts") || slices.Contains(m.Mounts, "/proc") {
			t.Errorf("%s: mounts %v", c.manager, m.Mounts)
		}
	}
}

func TestRecordedBinds(t *testing.T) {
	config, err := oci.ReadConfig("../testdata/containerd")
	if err != nil {
		t.Fatal(err)
	}
	filled, conf := t.TempDir(), slices.IndexFunc(config.Mounts, oci.IsBind)
	if err := os.WriteFile(filled+"/file", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		source, mode string
		options      migrate.Options
		want         Bind
		warnings     int
	}{
		"empty":     {t.TempDir(), "rw", migrate.Options{}, Bind{Writable: true}, 0},
		"read-only": {filled, "ro", migrate.Options{}, Bind{Filled: true}, 0},
		"writable":  {filled, "rw", migrate.Options{}, Bind{Writable: true, Filled: true}, 1},
		"carried":   {filled, "rw", migrate.Options{CarryDirectories: []string{"/conf"}}, Bind{Writable: true}, 0},
		"degraded":  {filled, "rw", migrate.Options{AllowDegraded: true}, Bind{Writable: true}, 1},
	} {
		config.Mounts[conf].Source, config.Mounts[conf].Options = c.source, []string{"rbind", c.mode}
		c.want.Source, c.want.Path = c.source, "/conf"
		m := new(sandbox.Member)
		if got, err := DescribeBinds(m, "/bundle", config.Mounts, c.options); err != nil || !slices.Equal(got, []Bind{c.want}) || len(m.Warnings) != c.warnings {
			t.Errorf("%s: %+v, %v, warnings %v", name, got, err, m.Warnings)
		}
	}
}

func TestRunBy(t *testing.T) {
	f := &sandbox.Found{Name: "web", ID: "web"}
	docker, ctr := Traits{Client: "docker"}, Traits{Client: "ctr", NamedByID: true}
	for _, c := range []struct {
		traits Traits
		line   string
		want   bool
	}{
		{docker, "/usr/bin/docker run --name web nginx", true},
		{docker, "docker run --name=other nginx", false},
		{docker, "docker run --rm nginx", true},
		{docker, "docker start -a web", true},
		{docker, "docker logs -f web", false},
		{docker, "podman run --name web nginx", false},
		{ctr, "ctr run --rm nginx web", true},
		{ctr, "ctr run --rm nginx other web", false},
	} {
		if got := c.traits.runBy(f, strings.Fields(c.line), Origin{Image: "nginx"}); got != c.want {
			t.Errorf("%s: got %v", c.line, got)
		}
	}
}
