package testenv

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"testing"
	"time"
)

// Timeout bounds a wait for something that must happen. It exists to report a
// hang, so it is far longer than any such wait takes on a slow, busy machine.
const Timeout = 3 * time.Minute

// shortTier reports whether this is the short tier. Emulated guests pass -short
// to shrink data, and set PAGURUS_TEST_FULL so that no test is left out.
func shortTier() bool { return testing.Short() && os.Getenv("PAGURUS_TEST_FULL") == "" }

// Long skips the test under -short, which leaves it to `make test-full`.
func Long(t testing.TB) {
	t.Helper()
	if shortTier() {
		t.Skip("long test: run without -short, or use make test-full")
	}
}

// Size returns short under -short and full otherwise. Use it for repetition
// counts, data sizes and lists of cases.
func Size[T any](short, full T) T {
	if shortTier() {
		return short
	}
	return full
}

// Tool returns the path of a program that the test needs, or calls [Missing].
func Tool(t testing.TB, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		Missing(t, err)
	}
	return path
}

// Missing ends a test whose prerequisite is not installed. The test fails if
// CI=true and is skipped otherwise.
func Missing(t testing.TB, cause error) {
	t.Helper()
	Unsupported(t, fmt.Errorf("%w (make deps installs the packages in tools/debian-packages)", cause))
}

// Root calls [Unsupported] unless the test runs as root.
func Root(t testing.TB) {
	t.Helper()
	if os.Geteuid() != 0 {
		Unsupported(t, errors.New("the test must run as root"))
	}
}

// Unsupported ends a test that the machine's configuration rules out. The test
// fails if CI=true and is skipped otherwise.
func Unsupported(t testing.TB, cause error) {
	t.Helper()
	end := t.Skipf
	if ci, _ := strconv.ParseBool(os.Getenv("CI")); ci {
		end = t.Fatalf
	}
	end("missing prerequisite: %v", cause)
}

// Feature ends the test if the probe for a kernel feature returned an error.
// The test is skipped on kernels older than major.minor, the release that
// introduced the feature, and fails on all others.
func Feature(t testing.TB, major, minor int, probe error) {
	t.Helper()
	switch {
	case probe == nil:
	case KernelAtLeast(t, major, minor):
		t.Fatalf("Linux %d.%d and later have this feature, but its probe failed: %v", major, minor, probe)
	default:
		t.Skipf("needs Linux %d.%d: %v", major, minor, probe)
	}
}

// KernelAtLeast reports whether the running kernel is major.minor or later.
func KernelAtLeast(t testing.TB, major, minor int) bool {
	t.Helper()
	release, err := os.ReadFile("/proc/sys/kernel/osrelease")
	if err != nil {
		t.Fatal(err)
	}
	var gotMajor, gotMinor int
	if _, err := fmt.Sscanf(string(release), "%d.%d", &gotMajor, &gotMinor); err != nil {
		t.Fatalf("parsing kernel release %q: %v", release, err)
	}
	return gotMajor > major || gotMajor == major && gotMinor >= minor
}
