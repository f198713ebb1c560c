package source

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// A fileLock is a lock of any kind and how to take it.
type fileLock struct {
	name  string // of its file, too
	kind  string // POSIX, OFD or flock
	write bool
	start int64
	bytes int64 // 0: to the end
}

// heldLocks are what the victim "locked" holds. The parts of one file are
// locks of their own.
var heldLocks = []fileLock{
	{"posix", "POSIX", true, 10, 20},
	{"posix", "POSIX", false, 100, 1},
	{"posix", "POSIX", false, 4096, 0},
	{"ofd", "OFD", true, 0, 5},
	{"ofd", "OFD", false, 7, 1 << 40},
	{"flock-exclusive", "flock", true, 0, 0},
	{"flock-shared", "flock", false, 0, 0},
}

// String is the lock as a user is told of it.
func (l fileLock) String() string {
	how := "read"
	if l.write {
		how = "write"
	}
	return fmt.Sprintf("%s %s lock", l.kind, how)
}

// where is the part of the file as a user is told of it.
func (l fileLock) where() string {
	switch {
	case l.kind == "flock":
		return ""
	case l.bytes == 0:
		return fmt.Sprintf(" from byte %d", l.start)
	}
	return fmt.Sprintf(", bytes %d to %d", l.start, l.start+l.bytes-1)
}

// set takes or releases the lock by an open file, and does not wait for it.
func (l fileLock) set(file *os.File, release bool) error {
	if l.kind == "flock" {
		how := unix.LOCK_SH
		if l.write {
			how = unix.LOCK_EX
		}
		if release {
			how = unix.LOCK_UN
		}
		return unix.Flock(int(file.Fd()), how|unix.LOCK_NB)
	}
	lock := unix.Flock_t{Type: unix.F_RDLCK, Start: l.start, Len: l.bytes}
	if l.write {
		lock.Type = unix.F_WRLCK
	}
	if release {
		lock.Type = unix.F_UNLCK
	}
	command := unix.F_SETLK
	if l.kind == "OFD" {
		command = unix.F_OFD_SETLK
	}
	return unix.FcntlFlock(file.Fd(), command, &lock)
}

func (l fileLock) open(dir string) (*os.File, error) {
	return os.OpenFile(filepath.Join(dir, l.name), os.O_RDWR|os.O_CREATE, 0o600)
}

// holdLocks holds locks of all kinds.
func holdLocks(v *victimSelf) error {
	files := make(map[string]*os.File)
	for _, l := range heldLocks {
		if files[l.name] == nil {
			file, err := l.open(v.dir)
			if err != nil {
				return err
			}
			files[l.name] = file
		}
		if err := l.set(files[l.name], false); err != nil {
			return fmt.Errorf("taking the %s%s: %w", l, l.where(), err)
		}
	}
	runtime.LockOSThread() // which looks as if it were in a remote call
	if err := unix.PthreadSigmask(unix.SIG_BLOCK, &unix.Sigset_t{Val: [16]uint64{^uint64(0)}}, nil); err != nil {
		return err
	}
	v.ready()
	v.await("stop")
	for _, file := range files {
		if err := file.Close(); err != nil {
			return err
		}
	}
	return nil
}

// A rival wants what another has locked, for itself alone.
type rival struct {
	fileLock
	t    *testing.T
	file *os.File
}

func newRival(t *testing.T, v *victim, of fileLock) *rival {
	t.Helper()
	file, err := of.open(v.dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { file.Close() })
	of.write = true
	// Record locks of one process never conflict, and all rivals are this one.
	if of.kind == "POSIX" {
		of.kind = "OFD"
	}
	return &rival{of, t, file}
}

// take reports whether the lock could be had.
func (r *rival) take() bool {
	r.t.Helper()
	err := r.set(r.file, false)
	if err != nil && !errors.Is(err, unix.EAGAIN) {
		r.t.Error(err)
	}
	return err == nil
}

func (r *rival) release() {
	r.t.Helper()
	if err := r.set(r.file, true); err != nil {
		r.t.Error(err)
	}
}

// awaitBack waits until the victim, or another, has the lock.
func (r *rival) awaitBack() {
	ticker := time.NewTicker(time.Millisecond)
	defer ticker.Stop()
	for {
		lock := unix.Flock_t{Type: unix.F_WRLCK, Start: r.start, Len: r.bytes}
		if err := unix.FcntlFlock(r.file.Fd(), unix.F_OFD_GETLK, &lock); err != nil {
			r.t.Error(err)
			return
		}
		if lock.Type != unix.F_UNLCK {
			return
		}
		<-ticker.C
	}
}

// Locks are free for the destination while the process is frozen, and its own
// again afterwards, even if somebody lets go of them only when the source has
// failed to take them back.
func TestLocksComeBack(t *testing.T) {
	h := newHost(t)
	v := startVictim(t, "locked")
	rivals := make([]*rival, len(heldLocks))
	for i, l := range heldLocks {
		if rivals[i] = newRival(t, v, l); rivals[i].take() {
			t.Fatalf("the victim does not hold its %s%s", l, l.where())
		}
	}
	m := start(t, h, v.pid, migrate.Options{Rehearse: true})
	if err := m.Run(t.Context(), newReplica().connect(t), &recorder{}); err != nil {
		t.Fatal(err)
	}
	for _, r := range rivals {
		if !r.take() {
			t.Fatalf("%s%s is not free for the destination", r, r.where())
		}
	}
	rivals[0].release()
	var letting sync.WaitGroup
	resuming, over := context.WithCancel(t.Context())
	letting.Go(func() {
		rivals[0].awaitBack() // it has asked for the others too
		// Should the agent die while it waits, the process is not to run.
		for frozen := false; !frozen && resuming.Err() == nil; <-time.After(time.Millisecond) {
			frozen, _ = m.tree.group.Frozen()
		}
		for _, r := range rivals[1:] {
			r.release()
		}
	})
	resumed, err := m.Resume(t.Context())
	over()
	letting.Wait()
	if err != nil || resumed.Lost != "" {
		t.Errorf("%+v, %v", resumed, err)
	}
	for i, r := range rivals {
		if r.take() {
			t.Errorf("the process has not got its %s%s back", heldLocks[i], heldLocks[i].where())
		}
	}
	v.finish()
}

// The next agent takes the locks back before the process runs. If it has run already, that is told.
func TestLocksAfterDeath(t *testing.T) {
	for _, thawed := range []bool{false, true} {
		h := newHost(t)
		v := startVictim(t, "locked")
		lost := start(t, h, v.pid, migrate.Options{})
		err := lost.Run(t.Context(), newReplica().connect(t), &recorder{})
		if err == nil && thawed {
			err = lost.tree.thaw()
		}
		lost.phase = phaseOver
		dropTracers(t, lost)
		if err = errors.Join(err, lost.processes.Close()); err != nil {
			t.Fatal(err)
		}
		m, err := h.Recover(t.Context(), lost.plan, func(Plan) error { return nil })
		if err != nil {
			t.Fatal(err)
		}
		if resumed, err := m.Resume(t.Context()); err != nil || (resumed.Lost != "") != thawed {
			t.Errorf("thawed %t: %+v, %v", thawed, resumed, err)
		}
		for _, l := range heldLocks {
			if newRival(t, v, l).take() {
				t.Errorf("thawed %t: %s%s has not come back", thawed, l, l.where())
			}
		}
		v.finish()
	}
}

// A process that has run may have another file at a descriptor, or none: no lock is taken by that.
func TestLocksOfClosedFiles(t *testing.T) {
	h := newHost(t)
	v := startVictim(t, "locked")
	lost := start(t, h, v.pid, migrate.Options{})
	err := lost.Run(t.Context(), newReplica().connect(t), &recorder{})
	if err = errors.Join(err, lost.tree.thaw()); err != nil {
		t.Fatal(err)
	}
	// What the program would do: a record lock's file is replaced by that of a flock, and that of the OFD locks closed.
	fds := make(map[string]uintptr)
	for _, d := range lost.image.Processes[0].Descriptors {
		fds[filepath.Base(lost.image.Files[d.File].Path)] = uintptr(d.FD)
	}
	thread := lost.processes[0].Stopped.First()
	_, replaced := thread.Syscall(t.Context(), unix.SYS_DUP2, fds["flock-exclusive"], fds["posix"])
	_, closed := thread.Syscall(t.Context(), unix.SYS_CLOSE, fds["ofd"])
	lost.phase = phaseOver
	dropTracers(t, lost)
	if err = errors.Join(replaced, closed, lost.processes.Close()); err != nil {
		t.Fatal(err)
	}
	m, err := h.Recover(t.Context(), lost.plan, func(Plan) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	if _, err := m.Resume(t.Context()); err != nil {
		t.Error(err)
	}
	if !newRival(t, v, fileLock{name: "flock-exclusive", kind: "POSIX"}).take() {
		t.Error("it has record locks of a file that it has never locked so")
	}
	if newRival(t, v, fileLock{name: "flock-exclusive", kind: "flock"}).take() {
		t.Error("the lock of a file that is still open has not come back")
	}
}

// So it is wherever the agent dies, between giving them away and taking them back.
func TestKilledAmongLocks(t *testing.T) {
	testenv.Long(t)
	h := newHost(t)
	v := startVictim(t, "locked")
	was, executable, results := look(t, h, v.pid), countExecutable(t, v.pid), make(map[string]int)
	for i := range 24 {
		do := []string{doLocks, doRetake}[i%2]
		plan := filepath.Join(t.TempDir(), "plan")
		killAgent(t, agentJob{Migration: fmt.Sprintf("%s-%d", testName(t), i), PID: v.pid, Plan: plan, Do: do}, rand.N(100*time.Microsecond<<(i/3)))
		p, _, err := loadPlan(plan)
		if err != nil {
			t.Fatal(err)
		}
		m, err := h.Recover(t.Context(), p, func(Plan) error { return nil })
		if err != nil {
			t.Fatal(err)
		}
		frozen, _ := m.tree.group.Frozen()
		resumed, err := m.Resume(t.Context())
		if err != nil || p.Locks != nil && !frozen && resumed.Lost == "" {
			t.Errorf("frozen %t: %+v, %v", frozen, resumed, err)
		}
		results[fmt.Sprintf("locks=%t frozen=%t told=%t", p.Locks != nil, frozen, resumed.Lost != "")]++
		for _, l := range heldLocks {
			if newRival(t, v, l).take() {
				t.Fatalf("%s%s has not come back by plan %+v", l, l.where(), p)
			}
		}
		was.untouched(t, h, v.pid)
		if countExecutable(t, v.pid) > executable {
			t.Fatalf("executable memory is left over by plan %+v", p)
		}
	}
	t.Log(results)
	v.finish()
}

// A lock that somebody keeps is lost: the process goes on, has all others back,
// and whoever reads what came of the migration is told.
func TestLocksLost(t *testing.T) {
	for parity := range 2 {
		t.Run(fmt.Sprint(parity), func(t *testing.T) {
			t.Parallel() // each waits until the source gives up
			h := newHost(t)
			v := startVictim(t, "locked")
			was := look(t, h, v.pid)
			m := start(t, h, v.pid, migrate.Options{})
			if err := m.Run(t.Context(), newReplica().connect(t), &recorder{}); err != nil {
				t.Fatal(err)
			}
			var want []string
			for i, l := range heldLocks {
				if i%2 != parity {
					continue
				}
				if !newRival(t, v, l).take() {
					t.Fatalf("%s%s is not free", l, l.where())
				}
				want = append(want, fmt.Sprintf("%s on %s%s: another process holds it", l, filepath.Join(v.dir, l.name), l.where()))
			}
			resumed, err := m.Resume(t.Context())
			if err != nil {
				t.Error(err)
			}
			if diff := cmp.Diff("file locks lost: "+strings.Join(want, "; "), resumed.Lost); diff != "" {
				t.Error(diff)
			}
			if resumed.KilledAtSource || resumed.Downtime < lockFor {
				t.Errorf("%+v", resumed)
			}
			next, err := h.Recover(t.Context(), m.plan, func(Plan) error { return nil }) // of an agent that died before it could tell
			if err != nil {
				t.Fatal(err)
			}
			if again, err := next.Resume(t.Context()); err != nil || again.Lost != resumed.Lost {
				t.Errorf("the next agent says %+v, %v", again, err)
			}
			for i, l := range heldLocks {
				if i%2 != parity && newRival(t, v, l).take() {
					t.Errorf("%s%s has not come back", l, l.where())
				}
			}
			was.untouched(t, h, v.pid)
			v.finish()
		})
	}
}
