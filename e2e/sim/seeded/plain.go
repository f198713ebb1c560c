//go:build !seeded

package seeded

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// Main is for TestMain. It builds the package's tests once more, with the changed runtime, runs them with the same arguments and
// returns their exit code.
func Main(*testing.M) int {
	err := again()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return exit.ExitCode()
	} else if err != nil {
		fmt.Fprintln(os.Stderr, "seeded:", err)
		return 1
	}
	return 0
}

func again() error {
	dir, err := os.MkdirTemp("", "pagurus-seeded-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	said, err := exec.Command("go", "env", "GOROOT", "GOMODCACHE").Output()
	if err != nil {
		return fmt.Errorf("go env: %s", err.Error())
	}
	goroot, modules, _ := strings.Cut(strings.TrimSpace(string(said)), "\n")
	if strings.HasPrefix(goroot, modules) { // a toolchain that Go has fetched, where it allows no overlay
		if err := os.Symlink(goroot, filepath.Join(dir, "go")); err != nil {
			return err
		}
		goroot = filepath.Join(dir, "go")
	}
	overlay, err := writeOverlay(goroot, dir)
	if err != nil {
		return err
	}
	tests := filepath.Join(dir, "tests")
	build := exec.Command(filepath.Join(goroot, "bin", "go"), "test", "-c", "-vet=off", "-tags", "seeded", "-overlay", overlay, "-o", tests)
	build.Env = append(os.Environ(), "GOROOT="+goroot, "GOTOOLCHAIN=local", "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("building with the changed runtime: %s\n%s", err.Error(), out)
	}
	run := exec.Command(tests, os.Args[1:]...)
	run.Env = append(os.Environ(), "GOMAXPROCS=1", "GODEBUG=randseednop=0,adaptivestackstart=0", "GOGC=off", "GOMEMLIMIT=100MiB")
	run.Stdout, run.Stderr = os.Stdout, os.Stderr
	return run.Run()
}

const notSeeded = "TestMain does not call seeded.Main"

// Test runs f in a bubble, as synctest.Test does, and as it has each time with this seed.
func Test(t *testing.T, seed uint64, f func(*testing.T)) { t.Error(notSeeded) }

// A Process is goroutines that have a wall clock of their own, and can be stopped together. What they start belongs to them.
type Process struct {
	Skew int64 // of the wall clock, in nanoseconds
}

// Become makes the calling goroutine one of a process; nil: of none.
func Become(*Process) (was *Process) { panic(notSeeded) }

// Stop is as SIGSTOP: none of its goroutines runs any more once it has blocked, while time passes.
func (*Process) Stop() { panic(notSeeded) }

// Continue is as SIGCONT.
func (*Process) Continue() { panic(notSeeded) }
