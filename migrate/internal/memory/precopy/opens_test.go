package precopy

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
)

// A process that has migrated before maps its shared memory through a file that is open for writing.
func TestWatchOfRestoredMemory(t *testing.T) {
	testenv.Root(t)
	memory, err := unix.Mmap(-1, 0, image.PageSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_ANONYMOUS)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unix.Munmap(memory) }()
	open := func(flags int) *os.File {
		f, err := os.OpenFile(file.LinkTo(memory), flags, 0)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { f.Close() })
		return f
	}
	restored, o := open(os.O_RDWR), file.Object{File: open(os.O_RDONLY)}
	o.Kind = image.ObjectSharedAnonymous
	var w accessWatch
	defer func() { _ = w.close() }()
	watch := w.add(&o)
	before, holds := w.count(watch)
	if watch == 0 || !holds {
		t.Fatalf("watch %d holds: %t", watch, holds)
	}
	if _, err := restored.WriteAt([]byte("x"), 0); err != nil {
		t.Fatal(err)
	}
	if now, holds := w.count(watch); now == before || !holds {
		t.Errorf("after a write the count went from %d to %d, and holds: %t", before, now, holds)
	}
	open(os.O_RDWR)
	for range 2 {
		if _, holds := w.count(watch); holds {
			t.Error("the watch holds although the memory was opened")
		}
	}
}
