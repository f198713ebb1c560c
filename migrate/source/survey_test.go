package source

import (
	"os"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// TestUnasked: a mapping has grown, and a page of the new part is written just after the tracker has looked, and is given up before it
// looks again. The destination does not keep it.
func TestUnasked(t *testing.T) {
	memory, err := unix.Mmap(-1, 0, 2*image.PageSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Munmap(memory)
	p, err := openProcess(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	defer p.close()
	start := uint64(uintptr(unsafe.Pointer(&memory[0])))
	mentioned := func(pages uint64) (n uint64) {
		state := &image.ProcessState{Space: 1, Mappings: []image.Mapping{
			{AddressRange: image.AddressRange{Start: start, End: start + pages*image.PageSize}, Backing: image.BackingAnonymous},
		}}
		p.found = found{state: state, places: []int{0}, changes: make([]dirty.Changes, 1)}
		var s survey
		if err := p.survey(&s, state, nil); err != nil {
			t.Fatal(err)
		}
		for _, r := range append(s.runs, s.drops...) {
			if uint64(r.First)+r.Pages == start/image.PageSize+2 {
				n++
			}
		}
		return n
	}
	mentioned(1)
	memory[image.PageSize] = 1
	if mentioned(2) != 1 {
		t.Fatal("it is not sent")
	}
	if err := unix.Madvise(memory, unix.MADV_DONTNEED); err != nil {
		t.Fatal(err)
	}
	if first, second := mentioned(2), mentioned(2); first != 1 || second != 0 {
		t.Errorf("it is mentioned %d times in the next round, and %d in the one after", first, second)
	}
}
