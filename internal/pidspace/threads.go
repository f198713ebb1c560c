package pidspace

import (
	"context"
	"os"
	"runtime"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

// rounds bounds the attempts of Free. A thread that waits for the network or is in a system call takes several.
const rounds = 50

// Free ends the threads of this process that have one of the IDs. The Go runtime starts others when it needs them.
// The runtime's own threads and those that are locked to a goroutine stay; the caller must check the IDs again.
func Free(ctx context.Context, ids []int) error {
	for range rounds {
		threads, err := procfs.Process{PID: os.Getpid()}.Threads()
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(threads, func(tid int) bool { return tid != os.Getpid() && slices.Contains(ids, tid) }) {
			return nil
		}
		retire(threads, ids)
		// The timer also wakes the thread that waits for the network.
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(2 * time.Millisecond):
		}
	}
	return nil
}

// retire occupies the idle threads, one after the other, and ends those that have one of the IDs. A goroutine cannot
// choose its thread, but the scheduler uses all idle threads before it creates one, and ends a thread whose goroutine
// returns while it is locked.
func retire(threads, ids []int) {
	release := make(chan struct{})
	defer close(release)
	for range threads {
		occupied := make(chan int)
		go func() {
			runtime.LockOSThread()
			tid := unix.Gettid()
			occupied <- tid
			if tid == os.Getpid() || !slices.Contains(ids, tid) {
				<-release
				runtime.UnlockOSThread()
			}
		}()
		if !slices.Contains(threads, <-occupied) {
			return // no idle thread is left
		}
	}
}
