package parasite_test

import (
	"encoding/binary"
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/parasite"
)

// Each thread runs its own batch, also when the batches do not fit the scratch memory at once.
func TestRunTogether(t *testing.T) {
	p := launch(t)
	for range 7 {
		if _, err := p.CloneThread(t.Context(), freePID(t)); err != nil {
			t.Fatal(err)
		}
	}
	tids := p.ThreadIDs()
	err := p.RunTogether(t.Context(), tids, func(i int, b *parasite.Batch) {
		b.Space(100 << 10)
		b.Call(unix.SYS_SET_TID_ADDRESS, uintptr(8*(i+1)))
	})
	if err != nil {
		t.Fatal(err)
	}
	for i, tid := range tids {
		b := p.Thread(tid).Batch(t.Context())
		out := b.Space(8)
		b.Call(unix.SYS_PRCTL, unix.PR_GET_TID_ADDRESS, out)
		if err := b.RunAll(t.Context()); err != nil || binary.NativeEndian.Uint64(b.Read(out, 8)) != uint64(8*(i+1)) {
			t.Errorf("thread %d has address %v, %v; want %d", tid, b.Read(out, 8), err, 8*(i+1))
		}
	}

	err = p.RunTogether(t.Context(), tids, func(i int, b *parasite.Batch) {
		if b.Call(unix.SYS_GETPID); i == 5 {
			b.Call(unix.SYS_CLOSE, 99)
		}
	})
	if !errors.Is(err, unix.EBADF) {
		t.Errorf("a failing call gives %v, want EBADF", err)
	}
	err = p.RunTogether(t.Context(), tids, func(_ int, b *parasite.Batch) { b.Call(unix.SYS_GETPID, b.Space(1<<20)) })
	if !errors.Is(err, parasite.ErrBatchFull) {
		t.Errorf("an oversized batch gives %v, want ErrBatchFull", err)
	}
}
