package osthread

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestThreadsAreUsedOnce(t *testing.T) {
	used := map[int]bool{unix.Getpid(): true}
	for range 1000 {
		var tid int
		if err := Do(func() error { tid = unix.Gettid(); return unix.EIO }); err == nil {
			t.Fatal("the error is lost")
		}
		if used[tid] {
			t.Fatalf("thread %d of process %d", tid, unix.Getpid())
		}
		used[tid] = true
	}
}
