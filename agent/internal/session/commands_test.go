package session

import (
	"context"
	"errors"
	"testing"
	"time"
)

// An order names a migration by what may be part of a file's name.
func FuzzAttempt(f *testing.F) {
	f.Add("06h1g8c3an3f4fkt", uint64(3))
	f.Add("../agent", uint64(1))
	f.Add("", uint64(0))
	f.Fuzz(func(t *testing.T, id string, epoch uint64) {
		if (Attempt{id, epoch}).Validate() != nil {
			return
		}
		if epoch == 0 || id == "" || len(id) > 64 || id[0] == '.' {
			t.Errorf("%q epoch %d is an attempt", id, epoch)
		}
		for _, c := range []byte(id) {
			if c == '/' || c == 0 || c <= ' ' || c >= 0x7f {
				t.Errorf("%q is an attempt", id)
			}
		}
	})
}

// TestLooksWaitForEachOther: two orders never have their hands on one process.
func TestLooksWaitForEachOther(t *testing.T) {
	l := new(processLocks)
	free, err := l.acquire(t.Context(), 7)
	if err != nil {
		t.Fatal(err)
	}
	other, err := l.acquire(t.Context(), 8)
	if err != nil {
		t.Fatal(err)
	}
	other()
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	if _, err := l.acquire(ctx, 7); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("claimed twice: %v", err)
	}
	claimed := make(chan func())
	go func() {
		again, err := l.acquire(t.Context(), 7)
		if err != nil {
			t.Error(err)
		}
		claimed <- again
	}()
	if !l.held(7) || l.held(8) {
		t.Error("the wrong process is looked at")
	}
	free()
	(<-claimed)()
	if l.held(7) {
		t.Error("the process is still locked")
	}
}
