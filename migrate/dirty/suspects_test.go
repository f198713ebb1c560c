package dirty

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// watchOwn moves this process into a new cgroup and watches that.
func watchOwn(t *testing.T) *Suspects {
	t.Helper()
	testenv.Root(t)
	root, err := freezer.Mount()
	if err != nil {
		t.Fatal(err)
	}
	parent, err := freezer.Of(root, os.Getpid())
	group := freezer.At(filepath.Join(parent.Dir(), "pagurus-test-"+strconv.Itoa(os.Getpid())))
	if err := errors.Join(err, group.Make(), group.Add(os.Getpid())); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(parent.Add(os.Getpid()), os.Remove(group.Dir())); err != nil {
			t.Error(err)
		}
	})
	s, err := WatchSuspects(group.Dir())
	if errors.Is(err, errNUMABalancing) {
		testenv.Unsupported(t, err)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

func overlaps(ranges []Range, memory []byte) bool {
	return len(clip(ranges, mapping(memory).AddressRange)) > 0
}

// The sequence of TestMergedByProtection, whose write soft-dirty bits can miss.
func TestSuspects(t *testing.T) {
	all := mmap(t, 64, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS, -1)
	part := func(first, end int) []byte { return all[first*image.PageSize : end*image.PageSize] }
	remap(t, part(10, 20))
	remap(t, part(40, 50))
	s := watchOwn(t)
	err := unix.Mprotect(part(15, 20), unix.PROT_READ)
	if found := s.Take(); err != nil || overlaps(found, all) {
		t.Errorf("nothing was made writable, but %x is suspect: %v", found, err)
	}
	remap(t, part(20, 25))
	err = errors.Join(unix.Mprotect(part(20, 25), unix.PROT_READ), unix.Mprotect(part(10, 15), unix.PROT_NONE), unix.Mprotect(part(15, 20), readWrite))
	if found := s.Take(); err != nil || !overlaps(found, part(17, 18)) || overlaps(found, part(40, 50)) {
		t.Errorf("%x is suspect, of memory at %#x: %v", found, addressOf(all), err)
	}

	s.mu.Lock() // nothing drains the rings
	for range len(s.rings) * ringBytes / 64 {
		err = errors.Join(err, unix.Mprotect(part(40, 41), unix.PROT_READ), unix.Mprotect(part(40, 41), readWrite))
	}
	s.mu.Unlock()
	if found := s.Take(); err != nil || !slices.Equal(found, []Range{Everything}) {
		t.Errorf("events were lost, but only %x is suspect: %v", found, err)
	}
}

func TestEmptyMappings(t *testing.T) {
	const pages = 4 << 30 / image.PageSize
	all := mmap(t, 2*pages+2, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_NORESERVE, -1)
	empty, used := all[image.PageSize:][:pages*image.PageSize], all[(pages+1)*image.PageSize:][:pages*image.PageSize]
	err := errors.Join(unix.Madvise(empty, unix.MADV_DONTDUMP), unix.Mprotect(used, readWrite))
	if err != nil {
		t.Fatal(err)
	}
	used[len(used)/2] = 1
	if err := errors.Join(unix.Madvise(used, unix.MADV_DONTFORK), unix.Mprotect(used, unix.PROT_NONE)); err != nil {
		t.Fatal(err)
	}
	found := EmptyMappings(os.Getpid(), []image.Mapping{mapping(empty), mapping(used)})
	if _, is := found[mapping(empty).AddressRange]; !is || len(found) != 1 {
		t.Errorf("the empty mappings are %v, want only %v", found, mapping(empty).AddressRange)
	}
}
