package kind

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func fileReader(t *testing.T) *kstate.FileReader {
	t.Helper()
	testenv.Root(t)
	reader, err := kstate.NewFileReader()
	must(t, err)
	t.Cleanup(func() { must(t, reader.Close()) })
	return reader
}

// readOwn makes a BPF pass over this process, and returns one of its descriptors.
func readOwn(t *testing.T, reader *kstate.FileReader, d *TreeDump, fd int) *OpenFile {
	t.Helper()
	table, err := reader.Files(procfs.Process{PID: os.Getpid()})
	must(t, err)
	d.notePipeEnds([][]kstate.File{table})
	return &OpenFile{PID: os.Getpid(), FD: fd, Facts: &table[slices.IndexFunc(table, func(f kstate.File) bool { return f.FD == fd })]}
}

func TestNotedFile(t *testing.T) {
	const untouched, changed, elsewhere = "untouched", "changed", "elsewhere"
	reader, long := fileReader(t), strings.Repeat("n", 100)
	for _, c := range []struct {
		name, want string
		change     func(path, dir string) error
	}{
		{"idle", untouched, func(_, _ string) error { return nil }},
		{"new sibling", untouched, func(p, _ string) error { return os.WriteFile(p+"2", nil, 0o600) }},
		{"longer", changed, func(p, _ string) error { return os.Truncate(p, 9) }},
		{"chmod", changed, func(p, _ string) error { return os.Chmod(p, 0o400) }},
		{"chown", changed, func(p, _ string) error { return os.Chown(p, 7, -1) }},
		{"chgrp", changed, func(p, _ string) error { return os.Chown(p, -1, 7) }},
		{"times", changed, func(p, _ string) error { return os.Chtimes(p, time.Time{}, time.Unix(5, 6)) }},
		{"renamed", elsewhere, func(p, _ string) error { return os.Rename(p, p+".1") }},
		{long, elsewhere, func(p, _ string) error { return os.Rename(p, p+".1") }},
		{"moved", elsewhere, func(p, dir string) error { return os.Rename(p, dir+"/../moved") }},
		{"relinked", elsewhere, func(p, _ string) error { return errors.Join(os.Link(p, p+"2"), os.Remove(p), os.Rename(p+"2", p)) }},
		{"directory replaced", elsewhere, func(_, dir string) error { return errors.Join(os.Rename(dir, dir+"2"), os.Mkdir(dir, 0o700)) }},
		{"directory linked", elsewhere, func(_, dir string) error { return errors.Join(os.Rename(dir, dir+"2"), os.Symlink(dir+"2", dir)) }},
		{"directory covered", elsewhere, func(_, dir string) error { return unix.Mount("", dir, "tmpfs", 0, "") }},
		{"covered", elsewhere, func(p, _ string) error { return unix.Mount("/dev/null", p, "", unix.MS_BIND, "") }},
	} {
		t.Run(c.name, func(t *testing.T) {
			root := t.TempDir()
			must(t, unix.Mount("", root, "tmpfs", 0, ""))
			defer func() { must(t, unix.Unmount(root, unix.MNT_DETACH)) }()
			dir := filepath.Join(root, "data")
			must(t, os.Mkdir(dir, 0o700))
			file, err := os.Create(filepath.Join(dir, c.name))
			must(t, err)
			defer file.Close()
			d := &TreeDump{}
			d.NoteLinks([]int{os.Getpid()})
			must(t, c.change(file.Name(), dir))

			o, known, got := readOwn(t, reader, d, int(file.Fd())), *knownLinks(d), elsewhere
			if o.inspectByName(known, new(sync.Map)) {
				var want unix.Stat_t
				must(t, unix.Fstat(o.FD, &want))
				if o.Stat != want || o.Link != file.Name() {
					t.Errorf("%s has %+v, want %+v", o.Link, o.Stat, want)
				}
				if got = changed; known[linkKey{o.Facts.MountID, o.Facts.Inode}].isUntouched(o.Facts, plainDirectory(new(sync.Map), dir)) {
					got = untouched
				}
			}
			if got != c.want {
				t.Errorf("the file counts as %s, want %s", got, c.want)
			}
		})
	}
}

func TestOwnsPipe(t *testing.T) {
	reader := fileReader(t)
	r, w, err := os.Pipe()
	must(t, err)
	defer r.Close()
	check := func(owned bool, want kstate.Pipe) {
		t.Helper()
		d := &TreeDump{}
		o := readOwn(t, reader, d, int(r.Fd()))
		if d.OwnsPipe(o) != owned || o.Facts.Pipe != want {
			t.Errorf("owned: %t, %+v; want %t, %+v", d.OwnsPipe(o), o.Facts.Pipe, owned, want)
		}
		must(t, errors.Join(o.Inspect(), (&ProcessDump{TreeDump: d}).verifyFile(o)))
		o.Facts.Pipe.Empty = !want.Empty
		if err := (&ProcessDump{TreeDump: d}).verifyFile(o); errors.Is(err, ErrInexact) != owned {
			t.Errorf("verifying a wrong state: %v", err)
		}
		alone := &TreeDump{}
		if alone.notePipeEnds([][]kstate.File{{*o.Facts}}); alone.OwnsPipe(o) {
			t.Error("a tree with one end owns the pipe")
		}
	}
	check(true, kstate.Pipe{Readers: 1, Writers: 1, Slots: 16, Empty: true})
	_, err = unix.FcntlInt(w.Fd(), unix.F_SETPIPE_SZ, 2*os.Getpagesize())
	must(t, err)
	_, err = w.WriteString("data")
	must(t, err)
	check(true, kstate.Pipe{Readers: 1, Writers: 1, Slots: 2})
	other, err := os.OpenFile(DescriptorPath(int(w.Fd())), os.O_WRONLY, 0)
	must(t, err)
	check(false, kstate.Pipe{Readers: 1, Writers: 2, Slots: 2})
	must(t, errors.Join(other.Close(), w.Close()))
	check(false, kstate.Pipe{Readers: 1, Slots: 2})
}
