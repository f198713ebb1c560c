package precopy

import (
	"os"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/pageserver"
)

// TestUnasked handles a mapping has grown, and a page of the new part is written just after the tracker has looked, and is given up before it
// looks again. The destination does not keep it.
func TestUnasked(t *testing.T) {
	memory, err := unix.Mmap(-1, 0, 2*image.PageSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Munmap(memory)
	self, err := tracee.Open(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	defer self.Close()
	p := New(Config{}).processes(tracee.Tree{self})[0]
	start := uint64(uintptr(unsafe.Pointer(&memory[0])))
	mentioned := func(pages uint64) (n uint64) {
		state := &image.ProcessState{Space: 1, Mappings: []image.Mapping{
			{AddressRange: image.AddressRange{Start: start, End: start + pages*image.PageSize}, Backing: image.BackingAnonymous},
		}}
		p.found = found{state: state, places: []int{0}, changes: make([]dirty.Changes, 1)}
		var s Survey
		if err := p.survey(&s, state, nil); err != nil {
			t.Fatal(err)
		}
		for _, r := range append(s.Runs, s.Drops...) {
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

// What a process has written to shared memory is looked for when it has unmapped that, too, and lives on.
func TestUnmappedObject(t *testing.T) {
	shared := image.Mapping{AddressRange: image.AddressRange{Start: 0x10000, End: 0x20000}, Shared: true, Backing: image.BackingObject}
	p := &process{Process: &tracee.Process{Layout: []image.Mapping{shared}}, sent: make(pageserver.PageSet)}
	for _, mapped := range [][]image.Mapping{{shared}, nil} {
		written := make([]stores, 1)
		if err := p.survey(&Survey{}, &image.ProcessState{Mappings: mapped}, written); err != nil || written[0].anywhere != (mapped == nil) {
			t.Errorf("%d mappings: %+v, %v", len(mapped), written, err)
		}
	}
}
