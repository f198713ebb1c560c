package parasite_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/parasite"
)

// The rseq area of a parked thread is the program's memory. This one would divert the thread from any address.
func TestParkedThreadIgnoresItsRseqArea(t *testing.T) {
	const page, signature = 0x1000_0000, 0x53053053
	const descriptor, handler = 64, 132
	ctx, p := t.Context(), launch(t)
	thread, err := p.CloneThread(ctx, freePID(t))
	if err != nil {
		t.Fatal(err)
	}
	_, err = leader(p).Syscall(ctx, unix.SYS_MMAP, page, 4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_FIXED, ^uintptr(0), 0)
	if err != nil {
		t.Fatal(err)
	}
	content := make([]byte, 256)
	for offset, value := range map[int]uint64{8: page + descriptor, descriptor + 8: 2 * page, descriptor + 16: 1<<47 - 3*page, descriptor + 24: page + handler, handler - 4: signature} {
		binary.LittleEndian.PutUint64(content[offset:], value)
	}
	if err := p.WriteMemory(page, content); err != nil {
		t.Fatal(err)
	}
	expect := func(when string, want parasite.Rseq) {
		t.Helper()
		now := make([]byte, len(content))
		if err := p.ReadMemory(page, now); err != nil || !bytes.Equal(now, content) {
			t.Errorf("%s the area is %x, %v", when, now, err)
		}
		if got, err := thread.Rseq(); err != nil || got != want {
			t.Errorf("%s the registration is %+v, %v", when, got, err)
		}
	}

	area := parasite.Rseq{Address: page, Size: 32, Signature: signature}
	if err := thread.Park(ctx, area); err != nil {
		t.Fatal(err)
	}
	expect("after Park", area)
	if _, err := thread.Syscall(ctx, unix.SYS_GETTID); !errors.Is(err, parasite.ErrParked) {
		t.Errorf("a call in the parked thread: %v", err)
	}
	if err := thread.Unpark(ctx); err != nil {
		t.Fatal(err)
	}
	expect("after Unpark", parasite.Rseq{})
	if tid, err := thread.Syscall(ctx, unix.SYS_GETTID); err != nil || int(tid) != thread.TID() {
		t.Errorf("gettid after Unpark: %d, %v", tid, err)
	}
}
