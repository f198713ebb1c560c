package pidspace

import (
	"fmt"
	"os"
	"runtime"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

func TestRandomStart(t *testing.T) {
	for _, tt := range []struct{ last, limit, low, high int }{
		{250, 4194304, 262144, 3932160},
		{250, 32768, 2048, 30720},
		{3000000, 4194304, 3000000, 3932160},
		{4000000, 4194304, 4000000, 4000001},
	} {
		seen := make(map[int]bool)
		for range 100 {
			got := randomStart(tt.last, tt.limit)
			if seen[got] = true; got < tt.low || got >= tt.high {
				t.Fatalf("%+v: got %d", tt, got)
			}
		}
		if tt.high-tt.low > 1 && len(seen) < 50 {
			t.Errorf("%+v: only %d different offsets", tt, len(seen))
		}
	}
}

func TestDistantFrom(t *testing.T) {
	const limit = 32768
	for last := range limit {
		id := distantFrom(last, limit)
		if ahead := (id - last + limit) % limit; id < 0 || id >= limit || min(ahead, limit-ahead) < limit/4 {
			t.Fatalf("got %d with the counter at %d", id, last)
		}
	}
}

func TestPastIDs(t *testing.T) {
	for _, tt := range []struct {
		ids        []int
		last, want int
	}{
		{[]int{100, 101}, 500, 500},
		{[]int{600, 510, 100}, 500, 600 + margin},
		{[]int{500 + 2*margin, 500 + margin}, 500, 500 + 3*margin},
		{[]int{501 + margin}, 500, 500},
		{[]int{32768}, 32700, 32700},
		{[]int{32710}, 32700, 32767},
	} {
		if got := pastIDs(tt.ids, tt.last, 32768); got != tt.want {
			t.Errorf("%+v: got %d", tt, got)
		}
	}
}

// Free ends the idle threads that it is asked for, and leaves a locked thread alone.
func TestFree(t *testing.T) {
	var idle []int
	var locked int
	var released sync.WaitGroup
	release := make(chan struct{})
	for i := range 9 {
		tid := make(chan int)
		released.Add(1)
		go func() {
			runtime.LockOSThread()
			tid <- unix.Gettid()
			<-release
			if i > 0 {
				runtime.UnlockOSThread()
			}
			released.Done()
			<-t.Context().Done()
		}()
		if id := <-tid; i == 0 {
			locked = id
		} else if id != os.Getpid() {
			idle = append(idle, id)
		}
	}
	close(release)
	released.Wait()

	if err := Free(t.Context(), append(idle, locked)); err != nil {
		t.Fatal(err)
	}
	exists := func(tid int) bool {
		_, err := os.Stat(fmt.Sprint("/proc/self/task/", tid))
		return err == nil
	}
	for _, tid := range idle {
		if exists(tid) {
			t.Errorf("idle thread %d is still there", tid)
		}
	}
	if !exists(locked) {
		t.Errorf("locked thread %d has ended", locked)
	}
}
