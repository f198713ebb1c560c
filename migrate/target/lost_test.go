package target_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
)

// What was lost on arrival is told also by an agent that finds the process running.
func TestLostIsKept(t *testing.T) {
	const program = `import socket, sys, time
s = socket.socket(socket.AF_UNIX)
s.bind(sys.argv[1]), s.listen()
print("ready", flush=True)
time.sleep(1000)`
	dir := t.TempDir()
	host, socket, log := newSource(t), filepath.Join(dir, "socket"), filepath.Join(dir, "log")
	pid := startProgram(t, log, needPython(t), "-c", program, socket)
	awaitText(t, log, "ready\n")
	d, options := newDestination(t), migrate.Options{}.WithDefaults()
	d.reserve(inventoryOf(t, host, pid, options), options)
	d.loses = true
	d.take(host, pid, options, func() {
		if err := errors.Join(os.Remove(socket), os.MkdirAll(socket+"/in the way", 0o700)); err != nil {
			t.Error(err)
		}
	})
	d.do(order{Do: "recover"})
	if a := d.do(order{Do: "commit"}); a.Error != "" || a.Ran.Detail == "" {
		t.Errorf("the next agent says %+v", a)
	}
}

// Of a process that has run and ended nobody attests that it never ran: the source would let it run once more.
func TestRanAndEnded(t *testing.T) {
	dir := t.TempDir()
	host, log := newSource(t), filepath.Join(dir, "log")
	pid := startProgram(t, log, needPython(t), "-c", `import os, sys, time
print("ready", flush=True)
while not os.path.exists(sys.argv[1]): time.sleep(0.01)`, filepath.Join(dir, "end"))
	awaitText(t, log, "ready\n")
	d := move(t, host, pid, migrate.Options{}.WithDefaults())
	if err := os.WriteFile(filepath.Join(dir, "end"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	await(t, func() bool {
		pids, err := freezer.At(filepath.Join(d.groups, "test")).Processes()
		return err == nil && len(pids) == 0
	})
	d.do(order{Do: "recover"})
	if a := d.do(order{Do: "commit"}); a.Error != "" || a.Ran.NeverRan || a.Ran.Detail != "the process has since exited" {
		t.Errorf("the next agent says %+v", a)
	}
}

// Nor of a tree that has run and lost a process, if root freezes its group while no agent runs.
func TestRanAndFrozen(t *testing.T) {
	dir := t.TempDir()
	host, log := newSource(t), filepath.Join(dir, "log")
	pid := startProgram(t, log, needPython(t), "-c", `import os, sys, time
if os.fork():
    print("ready", flush=True)
    os.wait()
    print("alone", flush=True)
    time.sleep(1000)
while not os.path.exists(sys.argv[1]): time.sleep(0.01)`, filepath.Join(dir, "end"))
	awaitText(t, log, "ready\n")
	d := move(t, host, pid, migrate.Options{}.WithDefaults())
	if err := os.WriteFile(filepath.Join(dir, "end"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	awaitText(t, log, "ready\nalone\n")
	group := freezer.At(filepath.Join(d.groups, "test"))
	if err := group.Freeze(t.Context()); err != nil {
		t.Fatal(err)
	}
	d.do(order{Do: "recover"})
	if a := d.do(order{Do: "commit"}); a.Error != "" || a.Ran.NeverRan || a.Ran.Detail != "" {
		t.Errorf("the next agent says %+v", a)
	}
	if pids, err := group.Processes(); err != nil || len(pids) != 1 {
		t.Errorf("there are %v, %v", pids, err)
	}
}
