package file

import (
	"bytes"
	"crypto/sha256"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/kind/kindtest"
)

// TestCheckCarry has files that are not here as they are at the source, and may go along.
func TestCheckCarry(t *testing.T) {
	dir := t.TempDir()
	path := func(name string) string { return filepath.Join(dir, name) }
	if err := os.WriteFile(path("there"), []byte("here"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink("nowhere", path("link")); err != nil {
		t.Fatal(err)
	}
	regular := image.Identity{Mode: unix.S_IFREG, Bytes: 4, Held: 4096, Digest: []byte{1}}
	written := regular
	written.Written = true
	same := image.Identity{Mode: unix.S_IFREG, Bytes: 4, Listed: true}
	sum := sha256.Sum256([]byte("here"))
	same.Digest = sum[:]
	link := image.Identity{Mode: unix.S_IFLNK, Digest: []byte("elsewhere"), Listed: true}
	sameLink := link
	sameLink.Digest = []byte("nowhere")
	const along = "(goes along)"
	for _, tt := range []struct {
		name string
		file string
		kind image.FileKind
		id   image.Identity
		// What becomes of it without being told, and if missing or all files go along.
		none, missing, overwrite string
	}{
		{"missing", "new", image.FileRegular, regular, "--carry-files)", along, along},
		{"missing, by path alone", "new", image.FilePath, regular, "--carry-files)", along, along},
		{"missing directory", "new", image.FileDirectory, image.Identity{Mode: unix.S_IFDIR}, "--carry-files)", along, along},
		{"missing pipe", "new", image.FilePipe, image.Identity{Mode: unix.S_IFIFO}, "--carry-files)", along, along},
		{"below a file", "there/new", image.FileRegular, regular, "install it", "install it", "install it"},
		{"other content", "there", image.FileRegular, regular, "=overwrite", "=overwrite", along},
		{"written", "there", image.FileRegular, written, "=overwrite", "=overwrite", along},
		{"link to nowhere", "link", image.FileRegular, regular, "=overwrite", "=overwrite", along},
		{"listed link that leads elsewhere", "link", image.FilePath, link, "=overwrite", "=overwrite", along},
		{"listed link that is the same", "link", image.FilePath, sameLink, "", "", ""},
		{"listed, with another time", "there", image.FileRegular, same, "", "", ""},
		{"directory in its place", "", image.FileRegular, regular, "make it the same", "make it the same", "make it the same"},
	} {
		for carry, want := range map[migrate.CarryFiles]string{migrate.CarryNone: tt.none, migrate.CarryMissing: tt.missing, migrate.CarryOverwrite: tt.overwrite} {
			t.Run(tt.name+" "+string(carry), func(t *testing.T) {
				f := image.File{Kind: tt.kind, Path: path(tt.file), Identity: &tt.id}
				if tt.id.Mode == unix.S_IFLNK {
					f.Flags = unix.O_NOFOLLOW
				}
				c := kindtest.CheckOf(t, carry, f)
				RegularFile.Check(c, &c.Image.Files[0])
				CheckCarried(c)
				switch {
				case want == "":
					kindtest.OnlyBlocker(t, c.Blockers, "", "")
					if len(c.Lacking) > 0 {
						t.Errorf("%d go along", len(c.Lacking))
					}
				case want == along:
					if len(c.Lacking) != 1 || !tt.id.Listed && len(c.Warnings) == 0 || c.Warnings[0].Code != migrate.CodeCarried || !strings.Contains(c.Warnings[0].Detail, f.Path) {
						t.Errorf("%d go along, warnings %v", len(c.Lacking), c.Warnings)
					}
					kindtest.OnlyBlocker(t, c.Blockers, "", "")
				case len(c.Blockers) != 1 || !strings.Contains(c.Blockers[0].Hint, want) || len(c.Lacking) > 0:
					t.Errorf("%v instead of a hint with %q; %d go along", c.Blockers, want, len(c.Lacking))
				}
			})
		}
	}
	t.Run("no room", func(t *testing.T) {
		huge := regular
		huge.Held = 1 << 60
		c := kindtest.CheckOf(t, migrate.CarryMissing, image.File{Kind: image.FileRegular, Path: path("new"), Identity: &huge})
		RegularFile.Check(c, &c.Image.Files[0])
		CheckCarried(c)
		kindtest.OnlyBlocker(t, c.Blockers, migrate.CodeMemory, dir)
	})
}

// Files that are too large to be read are compared by size and time.
func TestCheckLargeFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "large")
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	then := time.Unix(1e9, 7)
	if err := os.Truncate(path, kind.MaxDigested+1); err != nil {
		t.Fatal(err)
	}
	if err := os.Chtimes(path, then, then); err != nil {
		t.Fatal(err)
	}
	id := image.Identity{Mode: unix.S_IFREG, Bytes: kind.MaxDigested + 1, MTime: then.UnixNano()}
	c := kindtest.CheckOf(t, migrate.CarryNone, image.File{Kind: image.FileRegular, Path: path, Identity: &id})
	RegularFile.Check(c, &c.Image.Files[0])
	kindtest.OnlyBlocker(t, c.Blockers, "", "")
	if len(c.Warnings) != 1 || c.Warnings[0].Code != migrate.CodeFileUnread || !strings.Contains(c.Warnings[0].Detail, path) {
		t.Errorf("it says %v", c.Warnings)
	}
	id.MTime++
	RegularFile.Check(c, &c.Image.Files[0])
	kindtest.OnlyBlocker(t, c.Blockers, migrate.CodeFileDiffers, "modification time")
}

// Programs that are mapped are told apart by what their linker has written into them.
func TestBuildID(t *testing.T) {
	shell, err := exec.LookPath("sh")
	if err != nil {
		t.Fatal(err)
	}
	content, err := os.ReadFile(shell)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	digest := func(name string, content []byte, mapped bool) string {
		t.Helper()
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		var st unix.Stat_t
		if err := unix.Stat(path, &st); err != nil {
			t.Fatal(err)
		}
		d := kind.NewTreeDump(image.Host{}, kind.Readers{}, kind.NewDigests())
		id, err := Identity(d, path, path, &st, false, mapped)
		if err != nil {
			t.Fatal(err)
		}
		f := []image.File{{Kind: image.FileRegular, Path: path, Identity: id}}
		if err := AddDigests(t.Context(), d, f); err != nil {
			t.Fatal(err)
		}
		// As the other host does.
		c := kindtest.CheckOf(t, migrate.CarryNone, f...)
		RegularFile.Check(c, &f[0])
		kindtest.OnlyBlocker(t, c.Blockers, "", "")
		return string(id.Digest)
	}
	id := kind.ReadBuildID(bytes.NewReader(content))
	if len(id) < 16 {
		t.Fatalf("the shell has the ID %x", id)
	}
	if is := digest("copy", content, true); is != string(id) {
		t.Errorf("a copy has %x, the original %x", is, id)
	}
	if is := digest("open", content, false); len(is) != 32 {
		t.Errorf("a copy that is open and not mapped is known by %x", is)
	}
	at := bytes.Index(content, id)
	content[at] ^= 1
	if is := digest("other", content, true); len(is) != len(id) || is == string(id) {
		t.Errorf("another build has %x", is)
	}
	if is := digest("text", []byte("#!/bin/sh"), true); len(is) != 32 {
		t.Errorf("what is no program is known by %x", is)
	}
}

func TestCarriedFilesAreCounted(t *testing.T) {
	var files []image.File
	for _, want := range []string{"1 file (1 MiB) is copied", "2 files (1 MiB) are copied"} {
		files = append(files, image.File{
			Kind: image.FileRegular, Path: filepath.Join(t.TempDir(), "new"), Identity: &image.Identity{Mode: unix.S_IFREG, Bytes: 4, Held: 4096, Digest: []byte{1}},
		})
		c := kindtest.CheckOf(t, migrate.CarryMissing, files...)
		for i := range files {
			RegularFile.Check(c, &c.Image.Files[i])
		}
		if CheckCarried(c); len(c.Warnings) != 1 || !strings.HasPrefix(c.Warnings[0].Detail, want) {
			t.Errorf("the warnings are %v, want %q", c.Warnings, want)
		}
	}
}
