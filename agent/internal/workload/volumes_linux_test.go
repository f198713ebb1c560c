package workload

import (
	"errors"
	"fmt"
	"os"
	"testing"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/migrate/image"
)

func TestPlanVolumes(t *testing.T) {
	dir := t.TempDir()
	if err := errors.Join(os.Mkdir(dir+"/sub", 0o700), os.WriteFile(dir+"/conf", nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	member := func(mounts []string, volumes ...sandbox.Volume) *sandbox.Member {
		for i := range volumes {
			volumes[i].Dir = dir
		}
		return &sandbox.Member{Instance: new(sandbox.Instance), Mounts: mounts, Attachments: sandbox.Attachments{Volumes: volumes}}
	}
	first := member(nil, sandbox.Volume{Name: "own", Path: "/own"}, sandbox.Volume{Name: "nfs", Path: "/nfs", External: true}, sandbox.Volume{Name: "shared", Path: "/a"})
	second := member([]string{"/outer/conf"}, sandbox.Volume{Name: "shared", Path: "/b", Subpath: "sub", ReadOnly: true}, sandbox.Volume{Name: "outer", Path: "/outer"})
	if err := planVolumes([]*sandbox.Member{first, second}); err != nil {
		t.Fatal(err)
	}
	got := fmt.Sprint(first.Carried, first.Borrowed, first.InPlace, second.Carried, second.Borrowed, second.InPlace)
	if want := "[/own] [/a] [{outer  [] [conf]} {shared  [sub] []}] [] [/outer /b] []"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// Each decision may be carried out twice, and an abort may come before the volume was touched.
func TestInPlaceSettles(t *testing.T) {
	for _, c := range []struct {
		prepared, committed bool
		want                string
	}{{false, false, "old"}, {true, false, "old"}, {true, true, "new"}} {
		root := t.TempDir()
		p := inPlace{Dir: root + "/data", Aside: root + "/aside"}
		err := errors.Join(os.Mkdir(p.Dir, 0o700), os.WriteFile(p.Dir+"/file", []byte("old"), 0o600))
		if c.prepared {
			err = errors.Join(err, p.prepare(image.Volume{}), os.WriteFile(p.Dir+"/file", []byte("new"), 0o600))
		}
		if err := errors.Join(err, p.settle(c.committed), p.settle(c.committed)); err != nil {
			t.Fatal(err)
		}
		left, _ := os.ReadDir(root)
		if got, err := os.ReadFile(p.Dir + "/file"); string(got) != c.want || len(left) != 1 {
			t.Errorf("%+v: the volume has %q, beside %v: %v", c, got, left, err)
		}
	}
}
