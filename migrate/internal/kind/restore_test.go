package kind

import (
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

func TestCloseRunsLeavesOtherDescriptors(t *testing.T) {
	const first, count = 700, 8
	for fd := first; fd < first+count; fd++ {
		if err := unix.Dup3(unix.Stderr, fd, unix.O_CLOEXEC); err != nil {
			t.Fatal(err)
		}
	}
	closed := []int{first + 6, first + 1, first + 2, first + 4}
	if err := closeRuns(slices.Clone(closed)); err != nil {
		t.Fatal(err)
	}
	for fd := first; fd < first+count; fd++ {
		if wasOpen := unix.Close(fd) == nil; wasOpen == slices.Contains(closed, fd) {
			t.Errorf("descriptor %d: open is %t", fd, wasOpen)
		}
	}
}
