package target

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
)

// A file that the process has opened since preflight must be the right one, as
// those that it had open by then must: the destination has another file of that
// path, perhaps with the same content.
func TestFilesOpenedSince(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte("content"), 0o600); err != nil {
		t.Fatal(err)
	}
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		t.Fatal(err)
	}
	dump := kind.NewTreeDump(image.Host{}, kind.Readers{}, kind.NewDigests())
	file := func(change func(*image.Identity)) []image.File {
		f := image.File{Kind: image.FileRegular, Path: path, Identity: &image.Identity{
			Device: st.Dev, Inode: st.Ino, Mode: st.Mode, Bytes: st.Size, MTime: st.Mtim.Nano(),
		}}
		files := []image.File{f}
		if err := file.AddDigests(t.Context(), dump, files); err != nil {
			t.Fatal(err)
		}
		f.Identity.Inode++ // there
		if change != nil {
			change(f.Identity)
		}
		return files
	}
	same := file(nil)
	if len(same[0].Identity.Digest) == 0 {
		t.Fatal("it was not summed up")
	}
	for name, tt := range map[string]struct {
		before, now []image.File
		want        string // in the error
	}{
		"same content":           {nil, same, ""},
		"other content":          {nil, file(func(id *image.Identity) { id.Digest = []byte("other") }), "has different content"},
		"not summed up":          {nil, file(func(id *image.Identity) { id.Digest = nil }), "has different content"},
		"written":                {nil, file(func(id *image.Identity) { id.Written = true }), "a different file at that path"},
		"checked before":         {same, file(func(id *image.Identity) { id.Digest = nil }), ""},
		"changed since":          {same, file(func(id *image.Identity) { id.Digest, id.MTime = nil, id.MTime+1 }), "has different content"},
		"written since":          {same, file(func(id *image.Identity) { id.Written = true }), "a different file at that path"},
		"another one since":      {same, file(func(id *image.Identity) { id.Digest, id.Inode = nil, id.Inode+1 }), "has different content"},
		"written, bigger by now": {file(func(id *image.Identity) { id.Written = true }), file(func(id *image.Identity) { id.Written, id.Bytes = true, 100 }), ""},
	} {
		t.Run(name, func(t *testing.T) {
			s := newShell(&reservation{
				host:   &Host{machine: image.Host{BootID: "here"}, digests: kind.NewDigests()},
				config: Config{Inventory: &image.Image{Host: image.Host{BootID: "there"}}},
			})
			s.files.seen = kind.NewSeen(nil)
			for i := range tt.before {
				lifecycle.CheckFile(s.files.newCheck(t.Context()), &tt.before[i]) // whatever it says
			}
			s.files.noteChecked(tt.before)
			err := s.files.checkFiles(t.Context(), tt.now, true)
			if tt.want == "" && err != nil || tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)) {
				t.Errorf("%v instead of %q", err, tt.want)
			}
		})
	}
}

// A program may remove a file and make it anew, and get the inode that the first one had: what this host has there is looked at
// again, to be opened.
func TestFileMadeAnew(t *testing.T) {
	path := filepath.Join(t.TempDir(), "journal")
	for _, name := range []string{path, path + ".next"} {
		if err := os.WriteFile(name, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	var st unix.Stat_t
	if err := unix.Stat(path+".next", &st); err != nil {
		t.Fatal(err)
	}
	files := []image.File{{Kind: image.FileRegular, Path: path, Flags: unix.O_RDWR, Identity: &image.Identity{
		Device: st.Dev, Inode: st.Ino, Mode: st.Mode, Written: true,
	}}}
	here := image.Host{BootID: "here"} // both have the file
	s := newShell(&reservation{
		host: &Host{machine: here, digests: kind.NewDigests()}, config: Config{Inventory: &image.Image{Host: here}},
	})
	s.files.seen = kind.NewSeen(nil)
	lifecycle.CheckFile(s.files.newCheck(t.Context()), &files[0])
	s.files.noteChecked(files)
	if err := os.Rename(path+".next", path); err != nil {
		t.Fatal(err)
	}
	if err := s.files.checkFiles(t.Context(), files, true); err != nil {
		t.Fatal(err)
	}
	fd, err := s.files.seen.Open(&files[0], unix.O_RDWR)
	if err != nil {
		t.Fatal(err)
	}
	unix.Close(fd)
}

// A source can name one directory again and again, by other inodes and in other spellings. Not all of that is remembered.
func TestFilesWithoutEnd(t *testing.T) {
	const times = 70_000
	s := newShell(&reservation{
		host:   &Host{machine: image.Host{BootID: "here"}, digests: kind.NewDigests()},
		config: Config{Inventory: &image.Image{Host: image.Host{BootID: "there"}}},
	})
	s.files.seen = kind.NewSeen(nil)
	root := func(path string, inode uint64) []image.File {
		return []image.File{{Kind: image.FileRegular, Path: path, Identity: &image.Identity{Inode: inode, Mode: unix.S_IFDIR}}}
	}
	long := strings.Repeat("/", 4000)
	if err := s.files.checkFiles(t.Context(), root(long, 0), false); err != nil {
		t.Fatal(err)
	}
	for inode := range uint64(times) {
		s.files.noteChecked(root(long, inode))
	}
	if len(s.files.checked) == times {
		t.Error("all inodes are remembered")
	}
	for n := range times {
		if s.files.checkFiles(t.Context(), root(long+strings.NewReplacer("0", "/", "1", "./").Replace(strconv.FormatInt(int64(n), 2)), 0), false) != nil {
			return
		}
	}
	t.Error("all spellings are remembered")
}

// What was said of a file is forgotten when it does not come along any more.
func TestFinishedForgotten(t *testing.T) {
	s := &fileSet{objects: make([]*os.File, 1), finished: map[int]image.Object{0: {Carried: new(image.Carried)}}}
	if err := s.finishFiles(make([]image.Object, 1)); err != nil || len(s.finished) > 0 {
		t.Errorf("%v; %v", err, s.finished)
	}
}
