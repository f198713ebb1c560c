package kstate

import (
	"errors"
	"os"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

func newPendingReader(t *testing.T) *PendingReader {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root, to read the kernel's memory by BPF")
	}
	r, err := NewPendingReader()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	return r
}

// Events are read, and stay where they are.
func TestEvents(t *testing.T) {
	r, dir := newPendingReader(t), t.TempDir()
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC)
	defer unix.Close(fd)
	_, err1 := unix.InotifyAddWatch(fd, dir, unix.IN_CREATE|unix.IN_ATTRIB)
	if err := errors.Join(err, err1, os.WriteFile(dir+"/new", nil, 0o600), os.Chmod(dir, 0o700)); err != nil {
		t.Fatal(err)
	}
	want := []image.InotifyEvent{{Watch: 1, Mask: unix.IN_CREATE, Name: "new"}, {Watch: 1, Mask: unix.IN_ATTRIB | unix.IN_ISDIR}}
	for _, most := range []int{1, 10} {
		got, err := r.Events(fd, most)
		if diff := cmp.Diff(want[:min(most, len(want))], got); diff != "" || err != nil {
			t.Errorf("%v (-want +got):\n%s", err, diff)
		}
	}
}

func TestIsSemaphore(t *testing.T) {
	r := newPendingReader(t)
	for flags, want := range map[int]bool{0: false, unix.EFD_NONBLOCK: false, unix.EFD_SEMAPHORE: true} {
		fd, err := unix.Eventfd(3, flags|unix.EFD_CLOEXEC)
		if err != nil {
			t.Fatal(err)
		}
		defer unix.Close(fd)
		if got, err := r.IsSemaphore(fd); got != want || err != nil {
			t.Errorf("with the flags %#x: %t, %v", flags, got, err)
		}
	}
}
