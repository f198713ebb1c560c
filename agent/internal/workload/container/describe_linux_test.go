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
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
	"github.com/pagurus-project/pagurus/internal/procfs"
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
	conf := &config.Mounts[slices.IndexFunc(config.Mounts, oci.IsBind)]
	for mode, writable := range map[string]bool{"rw": true, "ro": false, "rro": false} {
		conf.Source, conf.Options = "../site", []string{"rbind", mode}
		m := new(sandbox.Member)
		if DescribeBinds(m, "/srv/bundle", config.Mounts); !slices.Equal(m.Mounted, []storage.Bind{{Source: "/srv/site", Path: "/conf", Writable: writable}}) {
			t.Errorf("%s: %+v", mode, m.Mounted)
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
