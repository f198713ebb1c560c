package target_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
)

// TestMoveIPC moves programs that have semaphores and message queues to where these have numbers and names of their own.
// The programs compare all that the kernel says of them. A rehearsal leaves nothing there, and a move nothing here.
func TestMoveIPC(t *testing.T) {
	python := needPython(t)
	script, err := filepath.Abs("../../e2e/testdata/kinds.py")
	if err != nil {
		t.Fatal(err)
	}
	for kind, known := range map[string]string{"semaphores": "sem 1885431667", "messages": "msg 1885431661", "posix": "mqueue kinds"} {
		t.Run(kind, func(t *testing.T) {
			host := newSource(t)
			dir := t.TempDir()
			w := &workload{t: t, question: filepath.Join(dir, "question")}
			w.pid = startProgram(t, filepath.Join(dir, "log"), python, script, w.question, kind)
			w.ask()
			for _, rehearse := range []bool{true, false} {
				d := startDestination(t, syscall.CLONE_NEWPID|syscall.CLONE_NEWNS|syscall.CLONE_NEWIPC)
				options := migrate.Options{Verify: true, Rehearse: rehearse}.WithDefaults()
				d.reserve(inventoryOf(t, host, w.pid, options), options)
				d.take(host, w.pid, options, func() {})
				w.ask()
				here, there := ipcOf(t, os.Getpid()), ipcOf(t, d.pid)
				if slices.Contains(here, known) != rehearse || slices.Contains(there, known) == rehearse || rehearse && len(there) > 0 {
					t.Errorf("a rehearsal: %t; here are %q, there %q", rehearse, here, there)
				}
			}
		})
	}
}

// ipcOf lists the semaphores and message queues of the IPC namespace of a process, by their keys and names.
func ipcOf(t *testing.T, pid int) (all []string) {
	t.Helper()
	dir := t.TempDir()
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // and ends with its thread
		done <- func() error {
			ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/ipc", pid))
			if err != nil {
				return err
			}
			defer ns.Close()
			if err := unix.Setns(int(ns.Fd()), unix.CLONE_NEWIPC); err != nil {
				return err
			}
			for _, kind := range []string{"sem", "msg"} {
				text, err := os.ReadFile("/proc/sysvipc/" + kind)
				if err != nil {
					return err
				}
				for _, line := range strings.Split(strings.TrimSpace(string(text)), "\n")[1:] {
					all = append(all, kind+" "+strings.Fields(line)[0])
				}
			}
			if err := unix.Mount("mqueue", dir, "mqueue", 0, ""); err != nil {
				return err
			}
			entries, err := os.ReadDir(dir)
			for _, e := range entries {
				all = append(all, "mqueue "+e.Name())
			}
			return errors.Join(err, unix.Unmount(dir, unix.MNT_DETACH))
		}()
	}()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	return all
}
