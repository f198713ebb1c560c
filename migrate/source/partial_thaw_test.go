package source

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
)

const lockRecord = `os.dup2(os.open("file", os.O_RDWR | os.O_CREAT), 77); must(72, 77, 6, pack("hhqqi4x", 1, 0, 0, 9, 0))`

// dumpInPart takes the image of a parent and its child after the parent has run some statements, and releases their locks.
func dumpInPart(t *testing.T, h *Host, do string) *scripted {
	t.Helper()
	s := startScripted(t)
	s.run(withChild)
	s.takeBaseline(h)
	s.run(do)
	s.awaitIdle()
	s.m.tree.prepareThaw()
	s.must(s.m.tree.stopForDump(t.Context()))
	s.must((&freeze{Migration: s.m}).takeImage(t.Context()))
	s.must(s.m.tree.releaseLocks(t.Context()))
	return s
}

func (s *scripted) holdsRecord() bool {
	text, _ := procfs.Process{PID: s.pid}.Read("fdinfo/77")
	return strings.Contains(string(text), "lock:")
}

// ptrace stops only the process that has changed, while the others stay frozen.
func TestOnlyTheChangedProcessIsTraced(t *testing.T) {
	h := newProvingHost(t)
	for name, c := range map[string]struct{ do, traced string }{
		"setting":     {`must(157, 38, 1)`, "pid"},
		"record lock": {lockRecord, "pid"},
		"lease":       {`os.dup2(os.open("file", os.O_RDONLY | os.O_CREAT), 78); must(72, 78, 1024, 0)`, "pid"},
		"new process": {withChild, "child"},
	} {
		t.Run(name, func(t *testing.T) {
			s := dumpInPart(t, h, c.do)
			var traced []int
			for _, p := range s.m.processes {
				if p.Stopped != nil {
					traced = append(traced, p.PID)
				}
			}
			if frozen, err := s.m.tree.group.Settled(); !frozen || s.holdsRecord() {
				t.Errorf("the others are frozen: %v, %v; locked: %v", frozen, err, s.holdsRecord())
			}
			s.must(s.m.unfreeze(t.Context()))
			if want := s.value(c.traced); !slices.Equal(traced, []int{want}) {
				t.Errorf("traced %v, want %d", traced, want)
			}
			if back, err := s.m.tree.group.Group.Processes(); len(back) != len(s.m.processes) || s.holdsRecord() != (c.do == lockRecord) {
				t.Errorf("afterwards the cgroup has %v, %v; locked: %v", back, err, s.holdsRecord())
			}
			if d := s.compareDumps(); d.provenCount == 0 {
				t.Error("no process is proven")
			}
		})
	}
}

// Another migration cannot take a process out of the sibling cgroup.
func TestSiblingCgroupIsBusy(t *testing.T) {
	h := newProvingHost(t)
	s := dumpInPart(t, h, `must(157, 38, 1)`)
	s.must(s.m.tree.group.Freeze(t.Context()))
	dropTracers(t, s.m)
	c := inspection(s.pid)
	c.Live = func(migration string) bool { return migration == s.m.config.Migration }
	if in, err := h.Inspect(t.Context(), c); err != nil || len(in.Blockers) != 1 || in.Blockers[0].Code != migrate.CodeBusy {
		t.Errorf("%+v, %v", in, err)
	}
	if frozen, err := s.m.tree.group.AllFrozen(); !frozen || groupOf(t, h, s.pid) != s.m.tree.group.More[0] {
		t.Errorf("the process is in %v; frozen: %v, %v", groupOf(t, h, s.pid), frozen, err)
	}
}

// crash gives up all that the death of the agent would.
func (s *scripted) crash() {
	s.must(s.m.processes.Close())
	s.m.phase = phaseOver
	s.must(s.m.dump.Witness.Close())
	s.must(s.m.dump.Close())
	if s.m.tree.births != nil {
		s.must(s.m.tree.births.Close())
	}
}

func (s *scripted) resumeAfterCrash(h *Host) (Resumed, error) {
	s.m.plan.FrozenAt = 1
	next, err := h.Recover(s.t.Context(), s.m.plan, func(Plan) error { return nil })
	s.must(err)
	return next.Resume(s.t.Context())
}

func TestThawedProcessMayExitAfterCrash(t *testing.T) {
	h := newProvingHost(t)
	s := dumpInPart(t, h, "if os.fork() == 0: signal.pause()")
	thawed := s.m.tree.group.More[0]
	s.crash()
	s.must(errors.Join(thawed.Kill(), thawed.AwaitEmpty(t.Context())))
	if resumed, err := s.resumeAfterCrash(h); err != nil || resumed.Lost != "" || s.value("7") != 7 {
		t.Errorf("%+v, %v", resumed, err)
	}
}

// If the agent dies, the thawed process runs. The next agent resumes the others, and says that the lock was free meanwhile.
func TestRecoverFromPartialThaw(t *testing.T) {
	h := newProvingHost(t)
	s := dumpInPart(t, h, lockRecord)
	pids, groups := s.m.pids(), s.m.tree.group
	s.crash()
	s.run("pass")

	resumed, err := s.resumeAfterCrash(h)
	if err != nil || !s.holdsRecord() || !strings.Contains(resumed.Lost, "may have run without them") {
		t.Errorf("%+v, %v; locked: %v", resumed, err, s.holdsRecord())
	}
	for _, pid := range pids {
		if now, err := freezer.Of(h.config.CgroupRoot, pid); now != groups.Parent() {
			t.Errorf("process %d is in %v, %v", pid, now, err)
		}
	}
	for _, dir := range groups.Dirs() {
		if _, err := os.Stat(dir); !os.IsNotExist(err) {
			t.Errorf("%s remains: %v", dir, err)
		}
	}
}
