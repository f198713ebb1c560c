package source

import (
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// The test process acts as a root that --with adds from another cgroup.
func TestSuspectsCoverAllRoots(t *testing.T) {
	testenv.Root(t)
	if err := probeSuspects(); err != nil {
		testenv.Unsupported(t, err)
	}
	root, err := freezer.Mount()
	if err != nil {
		t.Fatal(err)
	}
	own, err := freezer.Of(root, os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	first := own.Child(fmt.Sprintf("pagurus-test-suspects-%d", os.Getpid()))
	memory, err := unix.Mmap(-1, 0, image.PageSize, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err := errors.Join(err, first.Make()); err != nil {
		t.Fatal(err)
	}
	defer os.Remove(first.Dir())
	defer unix.Munmap(memory)

	m := &Migration{attempt: &attempt{host: &Host{losesWrites: true}}}
	m.tree.group = groupSet{freezer.Set{Group: first, More: []freezer.Group{own}}}
	m.watchSuspects()
	defer m.suspects.watch.Close()
	if err := unix.Mprotect(memory, unix.PROT_READ|unix.PROT_WRITE); err != nil {
		t.Fatal(err)
	}
	addr := uint64(reflect.ValueOf(memory).Pointer())
	if found := m.suspects.watch.Take(); !slices.ContainsFunc(found, func(r dirty.Range) bool { return r.Start <= addr && addr < r.End }) {
		t.Errorf("%#x was made writable, but only %x is suspect", addr, found)
	}
}
