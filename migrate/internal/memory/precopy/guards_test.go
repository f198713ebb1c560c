package precopy

import (
	"os"
	"slices"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
)

// The image has only the guards that exist in the freeze, and verification rejects any other list.
func TestGuards(t *testing.T) {
	const guardInstall = 102 // MADV_GUARD_INSTALL
	memory, err := unix.Mmap(-1, 0, 2*image.PageSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_ANONYMOUS)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Munmap(memory)
	testenv.Feature(t, 6, 15, unix.Madvise(memory[:image.PageSize], guardInstall))
	self, err := tracee.Open(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	defer self.Close()
	start := uint64(uintptr(unsafe.Pointer(&memory[0])))
	first, both := addrset.Set{{Start: start, End: start + image.PageSize}}, addrset.Set{{Start: start, End: start + 2*image.PageSize}}
	m, tree := New(Config{}), tracee.Tree{self}
	img := &image.Image{Processes: make([]image.Process, 1)}
	mem := &img.Processes[0].Memory
	mem.Mappings = []image.Mapping{{AddressRange: both[0], Shared: true, Backing: image.BackingObject}}

	m.processes(tree)[0].guards = both
	if err := m.RecordGuards(tree, img); err != nil || !slices.Equal(mem.Guards, first) {
		t.Errorf("recorded %v, want %v (error: %v)", mem.Guards, first, err)
	}
	for _, mem.Guards = range []addrset.Set{nil, first, both} {
		if _, err := m.ToCompare(tree, img, true); (err == nil) != slices.Equal(mem.Guards, first) {
			t.Errorf("verifying %v: %v", mem.Guards, err)
		}
	}
}
