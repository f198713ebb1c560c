package file

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// What has become of a file since a checkpoint, and whether a copy may have it.
func TestFilesSinceCheckpoint(t *testing.T) {
	write := func(path, content string) {
		t.Helper()
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	past := time.Unix(1_000_000_000, 5)
	touch := func(path string) {
		t.Helper()
		if err := os.Chtimes(path, past, past); err != nil {
			t.Fatal(err)
		}
	}
	nothing := func(string) {}
	add := func(path string) { write(path, "content and more") }
	const log = unix.O_WRONLY | unix.O_APPEND
	for _, c := range []struct {
		name     string
		flags    int
		since    func(path string)
		rebooted bool
		blocks   migrate.Code
		accepted bool // with --allow-degraded
		warns    bool
	}{
		{name: "read, untouched", since: nothing},
		{name: "read, untouched, after a boot", since: nothing, rebooted: true},
		{name: "read, replaced by the same", since: func(path string) { write(path, "content") }},
		{name: "read, changed", since: func(path string) { write(path, "CONTENT") }, blocks: migrate.CodeFileDiffers},
		{name: "read, changed, with the old time, after a boot", since: func(path string) { write(path, "CONTENT"); touch(path) }, rebooted: true, blocks: migrate.CodeFileDiffers},
		{name: "read, longer", since: add, blocks: migrate.CodeFileDiffers},
		{name: "read, gone", since: func(path string) { _ = os.Remove(path) }, blocks: migrate.CodeFileMissing},
		{name: "read, a directory now", since: func(path string) { _, _ = os.Remove(path), os.Mkdir(path, 0o700) }, blocks: migrate.CodeFileDiffers},
		{name: "written, untouched", flags: unix.O_RDWR, since: nothing},
		{name: "written, untouched, after a boot", flags: unix.O_RDWR, since: nothing, rebooted: true},
		{name: "written, put back", flags: unix.O_RDWR, since: func(path string) { _ = os.Remove(path); write(path, "content"); touch(path) }},
		{name: "written, longer", flags: unix.O_RDWR, since: add, blocks: migrate.CodeFileDiffers, accepted: true},
		{name: "written, changed", flags: unix.O_RDWR, since: func(path string) { write(path, "content") }, blocks: migrate.CodeFileDiffers, accepted: true},
		{name: "log, longer", flags: log, since: add, warns: true},
		{name: "log, begun anew", flags: log, since: func(path string) { write(path, "c") }, blocks: migrate.CodeFileDiffers, accepted: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "file")
			write(path, "content")
			touch(path)
			var st unix.Stat_t
			if err := unix.Stat(path, &st); err != nil {
				t.Fatal(err)
			}
			digests := kind.NewDigests()
			f := &image.File{Kind: image.FileRegular, Path: path, Flags: c.flags, Identity: &image.Identity{
				Device: st.Dev, Inode: st.Ino, Mode: st.Mode, Bytes: st.Size, MTime: st.Mtim.Nano(), Written: c.flags != 0,
			}}
			if c.flags == 0 {
				var err error
				if f.Identity.Digest, err = digests.Of(t.Context(), path, &st); err != nil {
					t.Fatal(err)
				}
			}
			c.since(path)
			for _, degraded := range []bool{false, true} {
				check := &kind.Check{
					Findings: &kind.Findings{}, Ctx: context.WithoutCancel(t.Context()), Image: &image.Image{Checkpoint: true}, Digests: digests, Consent: migrate.Options{AllowDegraded: degraded}.Consent(),
					Source: image.Host{BootID: "one"}, Host: image.Host{BootID: map[bool]string{false: "one", true: "two"}[c.rebooted]},
				}
				RegularFile.Check(check, f)
				var want []migrate.Code
				if c.blocks != "" && (!degraded || !c.accepted) {
					want = append(want, c.blocks)
				}
				var got []migrate.Code
				for _, b := range check.Blockers {
					got = append(got, b.Code)
				}
				if warns := c.warns || c.accepted && degraded; !slices.Equal(got, want) || (len(check.Warnings) > 0) != warns {
					t.Errorf("with --allow-degraded %v: blockers %v, warnings %v", degraded, check.Blockers, check.Warnings)
				}
			}
		})
	}
}
