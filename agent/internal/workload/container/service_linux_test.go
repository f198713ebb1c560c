package container

import (
	"os"
	"strings"
	"testing"
)

func TestComposedBy(t *testing.T) {
	root := t.TempDir()
	if err := os.MkdirAll(root+"/shop/sub", 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink("shop/sub", root+"/link"); err != nil {
		t.Fatal(err)
	}
	o := Origin{Labels: map[string]string{"com.docker.compose.project": "shop", "com.docker.compose.project.working_dir": root + "/shop"}}
	for _, c := range []struct {
		cwd, command string
		want         bool
	}{
		{"/shop", "/usr/bin/docker compose up", true},
		{"/shop/sub", "python3 /usr/bin/docker-compose up web", true},
		{"/link", "docker compose -f ../compose.yml up", true},
		{"/", "docker compose --file=" + root + "/shop/compose.yml up", true},
		{"/", "docker compose --project-directory shop -f other.yml up", true},
		{"/", "podman-compose -p shop up", true},
		{"/", "docker compose up", false},
		{"/shop", "docker compose -p other up", false},
		{"/shop", "docker compose logs -f", false},
		{"/shop", "vagrant up", false},
	} {
		if got := o.composedBy(strings.Fields(c.command), root+c.cwd); got != c.want {
			t.Errorf("%s in %s: got %v, want %v", c.command, c.cwd, got, c.want)
		}
	}
}
