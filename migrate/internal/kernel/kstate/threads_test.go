package kstate

import (
	"os"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/testenv"
)

// A class depends on the content of a thread's credentials, not on whether the thread has a copy of its own.
func TestThreadClasses(t *testing.T) {
	testenv.Root(t)
	reader, err := NewThreadReader()
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	done := make(chan struct{})
	defer close(done)
	// thread makes one call on a thread of its own, which ends with the test.
	thread := func(nr uintptr, args ...uintptr) int {
		tid := make(chan int)
		go func() {
			runtime.LockOSThread()
			if _, _, errno := unix.RawSyscall6(nr, args[0], args[1], args[2], 0, 0, 0); errno != 0 {
				t.Error(errno)
			}
			tid <- unix.Gettid()
			<-done
		}()
		return <-tid
	}
	const unchanged = ^uintptr(0)
	var alike []int
	for range 32 {
		alike = append(alike, thread(unix.SYS_SETRESGID, unchanged, unchanged, 7))
	}
	others := map[string]int{
		"group ID":     thread(unix.SYS_SETRESGID, unchanged, unchanged, 8),
		"bounding set": thread(unix.SYS_PRCTL, unix.PR_CAPBSET_DROP, unix.CAP_KILL, 0),
		"no_new_privs": thread(unix.SYS_PRCTL, unix.PR_SET_NO_NEW_PRIVS, 1, 0),
		"timer slack":  thread(unix.SYS_PRCTL, unix.PR_SET_TIMERSLACK, 1234, 0),
		"personality":  thread(unix.SYS_PERSONALITY, 0x40000, 0, 0),
		"nothing":      thread(unix.SYS_GETPID, 0, 0, 0),
	}
	threads, err := reader.Threads(procfs.Process{PID: os.Getpid()})
	if err != nil {
		t.Fatal(err)
	}
	classes := make(map[string]string)
	for _, tid := range alike {
		classes[threads[tid].Class] = "the common group ID"
	}
	if len(classes) > len(alike)/2 && !smackIsActive() { // scheduling flags of running threads may split a few
		t.Errorf("%d equal threads have %d classes", len(alike), len(classes))
	}
	for changed, tid := range others {
		class := threads[tid].Class
		if other, taken := classes[class]; taken || class == "" {
			t.Errorf("the thread that changed %s has no class, or that of %s", changed, other)
		}
		classes[class] = changed
	}
}

func TestFileReader(t *testing.T) {
	testenv.Root(t)
	reader, err := NewFileReader()
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	event, err := unix.Eventfd(5, unix.EFD_SEMAPHORE|unix.EFD_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(event)
	copied, err := unix.FcntlInt(uintptr(event), unix.F_DUPFD, 200)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(copied)
	files, err := reader.Files(procfs.Process{PID: os.Getpid()})
	byFD := make(map[int]File)
	for _, f := range files {
		byFD[f.FD] = f
	}
	a, b := byFD[event], byFD[copied]
	if err != nil || !a.IsEvent || a.Count != 5 || !a.Semaphore || !a.Plain || a.Flags != unix.O_RDWR|unix.O_CLOEXEC || b.Flags != unix.O_RDWR || a.Address != b.Address {
		t.Errorf("an eventfd and its duplicate: %+v, %+v, %v", a, b, err)
	}
}
