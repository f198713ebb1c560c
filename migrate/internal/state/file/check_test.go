package file

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/kind/kindtest"
)

// TestCheckFiles has files that are not here as they are at the source.
func TestCheckFiles(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "file")
	if err := os.WriteFile(path, []byte("here"), 0o600); err != nil {
		t.Fatal(err)
	}
	var st unix.Stat_t
	if err := unix.Stat(dir, &st); err != nil {
		t.Fatal(err)
	}
	shared := image.Identity{Mode: unix.S_IFREG, Bytes: 4, Written: true, Device: st.Dev, Inode: 1, Parent: st.Ino}
	for _, tt := range []struct {
		name string
		path string
		id   image.Identity
		code migrate.Code
	}{
		{"gone since", path + "2", shared, ""},
		{"replaced since", path, shared, ""},
		{"missing", path + "2", image.Identity{Mode: unix.S_IFREG}, migrate.CodeFileMissing},
		{"another kind", dir, image.Identity{Mode: unix.S_IFREG}, migrate.CodeFileDiffers},
		{"another size", path, image.Identity{Mode: unix.S_IFREG, Bytes: 5, Digest: []byte{1}}, migrate.CodeFileDiffers},
		{"other content", path, image.Identity{Mode: unix.S_IFREG, Bytes: 4, Digest: []byte{1}}, migrate.CodeFileDiffers},
		{"written", path, image.Identity{Mode: unix.S_IFREG, Bytes: 4, Written: true}, migrate.CodeFileNotShared},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := &kind.Check{
				Findings: &kind.Findings{}, Ctx: t.Context(), Source: image.Host{BootID: "there"}, Host: image.Host{BootID: "here"},
				Image: &image.Image{}, Digests: kind.NewDigests(),
			}
			if tt.id.Parent != 0 { // both see the directory
				c.Source.BootID = c.Host.BootID
			}
			CheckIdentity(c, &image.File{Path: tt.path, Identity: &tt.id})
			kindtest.OnlyBlocker(t, c.Blockers, tt.code, tt.path)
		})
	}
}

// A host has to have as many huge pages left. What a child has inherited counts once.
func TestCheckHugePages(t *testing.T) {
	const page = 2 << 20
	p := image.Process{Memory: image.Memory{Mappings: []image.Mapping{{AddressRange: image.AddressRange{End: 5 * page}, HugePage: page}}}}
	c := &kind.Check{Findings: &kind.Findings{}, Image: &image.Image{Processes: []image.Process{p, p}, Objects: []image.Object{{Bytes: 1e9 * page, HugePage: page}}}}
	CheckHugePages(c)
	kindtest.OnlyBlocker(t, c.Blockers, migrate.CodeMemory, "1000000005 huge pages of 2048 KiB")
}
