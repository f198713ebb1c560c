package parasite

import (
	"bytes"
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/parasite/parasitetest"
)

// stoppedVictim is a process that stands still.
func stoppedVictim(t *testing.T) *Process {
	t.Helper()
	parasitetest.NeedRoot(t)
	v := parasitetest.Start(t, parasitetest.Idle)
	tracer := NewTracer()
	t.Cleanup(func() {
		if err := tracer.Close(); err != nil {
			t.Error(err)
		}
	})
	p, err := tracer.Seize(v.PID)
	if err == nil {
		err = p.Stop(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// abandon leaves the room as a tracer does that dies in a call, and returns it.
func abandon(t *testing.T, p *Process, content []byte) uintptr {
	t.Helper()
	if err := errors.Join(p.findRoom(), p.WriteMemory(p.room.addr, content)); err != nil {
		t.Fatal(err)
	}
	left := p.room.addr
	p.room = room{}
	return left
}

func TestLeftRoomIsTakenOver(t *testing.T) {
	p := stoppedVictim(t)
	var left uintptr
	for used := map[uintptr]bool{}; !used[left]; left = abandon(t, p, executorCode()) { // until there is no clean one
		used[left] = true
	}

	thread := p.First()
	stood := thread.regs
	thread.regs.Rip = uint64(left)
	if err := p.findRoom(); err == nil && p.room.addr == left {
		t.Error("the room is taken from under a thread")
	}
	thread.regs, p.room = stood, room{}

	if _, err := thread.Syscall(t.Context(), unix.SYS_GETPID); err != nil {
		t.Fatal(err)
	}
	content := make([]byte, roomBytes())
	if err := p.ReadMemory(left, content); err != nil || len(bytes.Trim(content, "\x00")) > 0 {
		t.Errorf("left in the room: %x, %v", content, err)
	}
}

// The empty page of a dead tracer was taken for a room when there was no other, and the call to unmap it failed.
func TestScratchIsNoRoom(t *testing.T) {
	p := stoppedVictim(t)
	page, err := p.First().Syscall(t.Context(), unix.SYS_MMAP, 0, pageSize, unix.PROT_READ|unix.PROT_EXEC, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS, ^uintptr(0), 0)
	if err != nil {
		t.Fatal(err)
	}
	for p.findRoom() == nil {
		if p.room.addr-page < pageSize {
			t.Fatalf("the room at %#x is in the page at %#x", p.room.addr, page)
		}
		abandon(t, p, bytes.Repeat([]byte{1}, roomBytes()))
	}
}
