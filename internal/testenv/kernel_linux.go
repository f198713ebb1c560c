package testenv

import (
	"fmt"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

// Kernel skips a test of a feature that Pagurus refuses on kernels before the given version.
func Kernel(t testing.TB, major, minor int) {
	t.Helper()
	var name unix.Utsname
	if err := unix.Uname(&name); err != nil {
		t.Fatal(err)
	}
	release, have := unix.ByteSliceToString(name.Release[:]), make([]int, 2)
	if _, err := fmt.Sscanf(release, "%d.%d", &have[0], &have[1]); err != nil {
		t.Fatalf("kernel release %q: %v", release, err)
	}
	if slices.Compare(have, []int{major, minor}) < 0 {
		t.Skipf("needs Linux %d.%d or later, and this is %s", major, minor, release)
	}
}
