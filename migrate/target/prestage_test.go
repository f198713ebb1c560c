package target_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

// The program changes each kind of pre-staged state just before the freeze, and checks it on the destination.
func TestPrestagedStateChanges(t *testing.T) {
	program, err := filepath.Abs("testdata/prestaged.py")
	if err != nil {
		t.Fatal(err)
	}
	for _, pids := range []migrate.PIDs{migrate.PIDsHost, migrate.PIDsPrivate} {
		t.Run(string(pids), func(t *testing.T) {
			host, dir := newSource(t), t.TempDir()
			log := filepath.Join(dir, "log")
			pid := startProgram(t, log, needPython(t), "-u", program, dir)
			step := func(name string) {
				if err := os.WriteFile(filepath.Join(dir, name), nil, 0o644); err != nil {
					t.Fatal(err)
				}
				await(t, func() bool {
					said, _ := os.ReadFile(log)
					if strings.Contains(string(said), "Error") {
						t.Fatal("the program failed in step", name)
					}
					return strings.Contains(string(said), name+" done")
				})
			}
			step("start")
			beforeFreeze = func() { step("change") }
			defer func() { beforeFreeze = nil }()
			// Without Verify, the restore overlaps the last pages.
			move(t, host, pid, migrate.Options{Verify: pids == migrate.PIDsPrivate, PIDs: pids}.WithDefaults())
			step("check")
		})
	}
}
