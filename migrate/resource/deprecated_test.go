package resource

import (
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

func TestCheckReadsAndUpdatesFields(t *testing.T) {
	path := t.TempDir() + "/missing"
	f := &image.File{Kind: image.FileRegular, Path: path, Identity: &image.Identity{Mode: unix.S_IFREG}}
	c := &Check{Findings: &Findings{}, Ctx: t.Context(), Image: &image.Image{}, Digests: NewDigests(), Carry: migrate.CarryNone}
	if c.CheckFile(f); len(c.Blockers) != 1 {
		t.Errorf("blockers without carrying: %v, want one", c.Blockers)
	}
	c.Findings, c.Carry = &Findings{}, migrate.CarryOverwrite
	if c.CheckFile(f); len(c.Blockers) != 0 || len(c.Lacking) != 1 || !c.Lacks(path) {
		t.Errorf("with carrying: blockers %v, lacking %v", c.Blockers, c.Lacking)
	}
}

func TestDumpReadsFields(t *testing.T) {
	d := NewTreeDump(image.Host{}, Readers{}, nil)
	defer d.Close()
	d.Findings = &Findings{}
	if d.WarnResidue(&image.Image{Processes: make([]image.Process, 1)}); len(d.Warnings) == 0 {
		t.Error("the assigned findings got no warning")
	}
}
