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

// A page in the new part of a mapping exists only between scans, so the tracker never reports it. The destination must not keep it.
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
	p := New(Config{Tracker: dirty.KindAsync}).processes(tracee.Tree{self})[0] // nothing is protected, so every page counts as written
	start := uint64(uintptr(unsafe.Pointer(&memory[0])))
	isSecondPage := func(runs []pageserver.Run) bool {
		if len(runs) > 0 && (len(runs) != 1 || uint64(runs[0].First) != start/image.PageSize+1 || runs[0].Pages != 1) {
			t.Errorf("%v is not the second page", runs)
		}
		return len(runs) > 0
	}
	for i, round := range []struct {
		pages         uint64
		exists        bool
		sent, dropped bool
	}{
		{pages: 1},
		{pages: 2, exists: true, sent: true},
		{pages: 2, exists: true, sent: true}, // it has vanished and come back
		{pages: 2, dropped: true},
		{pages: 2},
	} {
		if err := unix.Madvise(memory, unix.MADV_DONTNEED); err != nil {
			t.Fatal(err)
		}
		if round.exists {
			memory[image.PageSize] = 1
		}
		state := &image.ProcessState{Space: 1, Mappings: []image.Mapping{
			{AddressRange: image.AddressRange{Start: start, End: start + round.pages*image.PageSize}, Backing: image.BackingAnonymous},
		}}
		p.found = found{state: state, places: []int{0}, changes: make([]dirty.Changes, 1)}
		var s Survey
		if err := p.survey(&s, state, nil); err != nil {
			t.Fatal(err)
		}
		if sent, dropped := isSecondPage(s.Runs), isSecondPage(s.Drops); sent != round.sent || dropped != round.dropped {
			t.Errorf("round %d sends %v and drops %v, want %+v", i, s.Runs, s.Drops, round)
		}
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
