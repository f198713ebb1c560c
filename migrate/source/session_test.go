package source

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
)

// Who is in the session of one who begins anew does so, too.
func TestSessionBeginsAnew(t *testing.T) {
	h := newHost(t)
	parent := startHolder(t, `
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR2})
r, w = os.pipe()
if os.fork() == 0:
	os.close(3)
	os.setsid()
	if os.fork() == 0:
		if os.fork() == 0:
			os.write(w, b"x")
		while True:
			signal.pause()
	signal.sigwait({signal.SIGUSR2})
	os.execvp("sleep", ["sleep", "1000"])
os.read(r, 1)
`, nil).Process.Pid
	leader := onlyChild(t, parent)
	between := onlyChild(t, leader)
	orphan := onlyChild(t, between)
	t.Cleanup(func() { _ = errors.Join(unix.Kill(leader, unix.SIGKILL), unix.Kill(orphan, unix.SIGKILL)) })
	m := start(t, h, parent, migrate.Options{})
	if err := m.tree.enclose(t.Context()); err != nil {
		t.Fatal(err)
	}
	known := func(pid int) *tracee.Process {
		t.Helper()
		if err := m.tree.follow(); err != nil {
			t.Fatal(err)
		}
		at := slices.Index(m.pids(), pid)
		if at < 0 {
			t.Fatalf("the tree consists of %v, without %d", m.pids(), pid)
		}
		return m.processes[at]
	}
	before := known(orphan)
	if err := unix.Kill(between, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	for !orphaned(before) {
		<-time.After(time.Millisecond)
	}
	before = known(orphan)
	leads := known(leader)
	if err := unix.Kill(leader, unix.SIGUSR2); err != nil {
		t.Fatal(err)
	}
	for !leads.LeftMemory() {
		<-time.After(time.Millisecond)
	}
	if known(orphan) == before {
		t.Error("it is taken for what it was")
	}
}

// Nobody is taken in before the leader of his session, who here takes long to execute a program: his shell would take that one's id.
func TestSessionWaitsForLeader(t *testing.T) {
	h := newHost(t)
	c := startHolder(t, `
import ctypes
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR2})
os.write(3, b"ready")
os.close(3)
signal.sigwait({signal.SIGUSR2})
if ctypes.PyDLL(None).vfork() == 0:
	os.setsid()
	if os.fork() == 0:
		if os.fork() == 0:
			signal.pause()
		os._exit(0)
	os.wait()
	os.mkdir(os.environ["DIR"] + "/waits")
	signal.sigwait({signal.SIGUSR2})
	os.kill(os.getppid(), signal.SIGSTOP) # whose stack is spoilt
	os.execvp("sleep", ["sleep", "1000"])
`, nil)
	parent := c.Process.Pid
	m := start(t, h, parent, migrate.Options{})
	if err := errors.Join(m.tree.enclose(t.Context()), unix.Kill(parent, unix.SIGUSR2)); err != nil {
		t.Fatal(err)
	}
	await := func(what string, holds func() bool) {
		t.Helper()
		for began := time.Now(); !holds(); <-time.After(time.Millisecond) {
			if time.Since(began) > testenv.Timeout {
				t.Fatal("waiting in vain for", what)
			}
		}
	}
	await("the session", func() bool { return unix.Access(strings.TrimPrefix(c.Env[len(c.Env)-1], "DIR=")+"/waits", 0) == nil })
	leader := onlyChild(t, parent)
	t.Cleanup(func() { _ = unix.Kill(-leader, unix.SIGKILL) })
	round := func() []int {
		t.Helper()
		if _, err := m.look(t.Context(), 0); err != nil {
			t.Fatal(err)
		}
		return m.pids()
	}
	if pids := round(); len(pids) != 1 {
		t.Fatalf("the tree consists of %v, without their leader %d", pids, leader)
	}
	if err := unix.Kill(leader, unix.SIGUSR2); err != nil {
		t.Fatal(err)
	}
	await("the leader", func() bool { return slices.Contains(round(), leader) })
	if err := m.tree.track(t.Context()); err != nil {
		t.Fatal(err)
	}
	if pids := round(); len(pids) != 3 {
		t.Errorf("with the leader the tree consists of %v", pids)
	}
}
