package source

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// leaving is a program with a child whose first thread exits when it is told to, while another one lives on.
const leaving = `
import threading, time
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR2})
if os.fork() == 0:
	os.close(3)
	threading.Thread(target=time.sleep, args=(1000,)).start()
	signal.sigwait({signal.SIGUSR2})
	libc.syscall(60, 0) # exit(2)
`

func startLeaving(t *testing.T) (parent, child int) {
	t.Helper()
	parent = startHolder(t, leaving, nil).Process.Pid
	child = onlyChild(t, parent)
	t.Cleanup(func() { _ = unix.Kill(child, unix.SIGKILL) })
	return parent, child
}

// leave has the child's first thread exit.
func leave(t *testing.T, child int) {
	t.Helper()
	if err := unix.Kill(child, unix.SIGUSR2); err != nil {
		t.Fatal(err)
	}
	for !(procfs.Process{PID: child}).Leaderless() {
		<-time.After(time.Millisecond)
	}
}

// A child whose first thread has exited while others live on is not one that has ended.
func TestLeaderless(t *testing.T) {
	h := newHost(t)
	parent, child := startLeaving(t)
	leave(t, child)
	in, err := h.Inspect(t.Context(), inspection(parent))
	if err != nil {
		t.Fatal(err)
	}
	if !procfs.OpensThreads() {
		if !slices.ContainsFunc(in.Blockers, func(f migrate.Finding) bool { return strings.Contains(f.Detail, "the main thread") }) {
			t.Errorf("on this kernel: %+v", in.Blockers)
		}
		return
	}
	if len(in.Blockers) > 0 || len(in.Inventory.Processes) != 2 {
		t.Fatalf("%+v", in)
	}
	if p := &in.Inventory.Processes[1]; p.Leader == nil || len(p.Threads) != 1 || len(p.Descriptors) == 0 {
		t.Errorf("leader %v, threads %v, descriptors %v", p.Leader, p.ThreadIDs(), p.Descriptors)
	}
}

// A process whose first thread exits while it is in our control group leaves that all the same.
func TestLeaderlessLeavesGroup(t *testing.T) {
	h := newHost(t)
	parent, child := startLeaving(t)
	m := start(t, h, parent, migrate.Options{})
	if err := m.tree.enclose(t.Context()); err != nil {
		t.Fatal(err)
	}
	leave(t, child)
	if err := m.tree.leaveGroup(t.Context()); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(m.tree.group.Dir()); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("group is left over: %v", err)
	}
}

// One whose first thread has stayed outside is listed, and killed, with the others.
func TestLeaderlessIsKilled(t *testing.T) {
	h := newHost(t)
	parent, child := startLeaving(t)
	leave(t, child)
	m := start(t, h, parent, migrate.Options{})
	if err := m.tree.enclose(t.Context()); err != nil {
		t.Fatal(err)
	}
	if members, err := m.tree.group.Processes(); !slices.Contains(members, child) {
		t.Errorf("%v, %v", members, err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), testenv.Timeout)
	defer cancel()
	if err := errors.Join(m.tree.group.Kill(), m.tree.group.Remove(ctx)); err != nil {
		t.Error(err)
	}
}

// One whose first thread has stayed inside is missed when somebody takes the others out.
func TestLeaderlessIsTakenOut(t *testing.T) {
	if !procfs.OpensThreads() && !testenv.KernelAtLeast(t, 6, 9) {
		t.Skip("refused before Linux 6.9")
	}
	h := newHost(t)
	parent, child := startLeaving(t)
	m := start(t, h, parent, migrate.Options{})
	if err := m.tree.enclose(t.Context()); err != nil {
		t.Fatal(err)
	}
	leave(t, child)
	if err := errors.Join(m.tree.follow(), m.tree.group.Parent().Add(child)); err != nil {
		t.Fatal(err)
	}
	if _, blocked := errors.AsType[*BlockedError](m.tree.follow()); !blocked {
		t.Error("it is taken for frozen with the others")
	}
}
