package kstate

import (
	"os"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

// A thread that joins a session of its own has that keyring, and I/O ports if it asks for them; no other thread does.
func TestTaskReader(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	reader, err := NewTaskReader()
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	const all = 3 // of the levels of iopl(2)
	joined, level, done := make(chan int), 0, make(chan struct{})
	defer close(done)
	go func() {
		runtime.LockOSThread() // and end with it
		id, err := unix.KeyctlJoinSessionKeyring("pagurus-test")
		if err != nil {
			t.Error(err)
		}
		if _, _, errno := unix.Syscall(unix.SYS_IOPL, all, 0, 0); errno == 0 { // few kernels have it
			level = all
		}
		joined <- id
		<-done
	}()
	id := <-joined
	tasks, err := reader.Tasks(procfs.Process{PID: os.Getpid()})
	if err != nil {
		t.Fatal(err)
	}
	found := 0
	for _, task := range tasks {
		want := 0
		if task.SessionKeyring == id {
			found++
			want = level
		}
		if task.PortLevel != want {
			t.Errorf("%+v instead of level %d", task, want)
		}
	}
	if found != 1 || len(tasks) < 2 {
		t.Errorf("%d threads of %v have the keyring %d", found, tasks, id)
	}
}
