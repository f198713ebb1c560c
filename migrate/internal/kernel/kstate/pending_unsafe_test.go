package kstate

import (
	"os"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

// Requests are counted as long as they are under way.
func TestContexts(t *testing.T) {
	r := newPendingReader(t)
	never, err := unix.Eventfd(0, unix.EFD_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(never)
	var context uintptr
	if _, _, errno := unix.Syscall(unix.SYS_IO_SETUP, 77, uintptr(unsafe.Pointer(&context)), 0); errno != 0 {
		t.Fatal(errno)
	}
	t.Cleanup(func() { _, _, _ = unix.Syscall(unix.SYS_IO_DESTROY, context, 0, 0) })
	const poll = 5 // IOCB_CMD_POLL
	request := &[8]uint64{2: poll | uint64(never)<<32, 3: unix.POLLIN}
	for want := range 3 {
		all, underWay, err := r.Contexts(procfs.Process{PID: os.Getpid()})
		if err != nil || underWay != want || len(all) != 1 || all[0].Ring.Start != uint64(context) || all[0].Requests != 77 {
			t.Fatalf("with %d requests: %+v, %d, %v", want, all, underWay, err)
		}
		if _, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, context, 1, uintptr(unsafe.Pointer(&request))); errno != 0 {
			t.Fatal(errno)
		}
	}
}
