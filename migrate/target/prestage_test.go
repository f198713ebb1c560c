package target_test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

// A stepper is a Python program in testdata that begins each step when a file of that name appears in its directory.
type stepper struct {
	t   *testing.T
	pid int
	dir string
}

func startStepper(t *testing.T, name string, args ...string) stepper {
	t.Helper()
	program, err := filepath.Abs(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	s := stepper{t: t, dir: t.TempDir()}
	s.pid = startProgram(t, filepath.Join(s.dir, "log"), needPython(t), append([]string{"-u", program, s.dir}, args...)...)
	s.step("start")
	return s
}

func (s stepper) step(name string) {
	s.t.Helper()
	if err := os.WriteFile(filepath.Join(s.dir, name), nil, 0o644); err != nil {
		s.t.Fatal(err)
	}
	await(s.t, func() bool {
		said, _ := os.ReadFile(filepath.Join(s.dir, "log"))
		if strings.Contains(string(said), "Error") {
			s.t.Fatalf("the program failed in step %s: %s", name, said)
		}
		return strings.Contains(string(said), name+" done")
	})
}

// moveChanging calls late after pre-copy, runs the step "change", and runs "check" on the destination.
func (s stepper) moveChanging(options migrate.Options, late func(*destination)) {
	s.t.Helper()
	host, d := newSource(s.t), startDestination(s.t, syscall.CLONE_NEWPID|syscall.CLONE_NEWNS|syscall.CLONE_NEWIPC)
	beforeFreeze = func() {
		late(d)
		s.step("change")
	}
	defer func() { beforeFreeze = nil }()
	d.reserve(inventoryOf(s.t, host, s.pid, options), options)
	d.take(host, s.pid, options, func() {})
	s.step("check")
}

// The program changes each kind of pre-staged state just before the freeze, and checks it on the destination.
func TestPrestagedStateChanges(t *testing.T) {
	for _, pids := range []migrate.PIDs{migrate.PIDsHost, migrate.PIDsPrivate} {
		t.Run(string(pids), func(t *testing.T) {
			// Without Verify, the restore overlaps the last pages.
			options := migrate.Options{Verify: pids == migrate.PIDsPrivate, PIDs: pids}.WithDefaults()
			startStepper(t, "prestaged.py").moveChanging(options, func(*destination) {})
		})
	}
}

// Descriptors are compared by value, so a name that leads to another file must not pass for the old one.
func TestPrestagedFilesChange(t *testing.T) {
	startStepper(t, "files.py").moveChanging(migrate.Options{}.WithDefaults(), func(*destination) {})
}
