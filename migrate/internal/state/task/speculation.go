package task

import (
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// speculation is the switch by which a thread keeps its processor from speculating in one way, if processor and kernel
// let it (Documentation/userspace-api/spec_ctrl.rst).
func speculation(name string, misfeature uintptr, initial uint64) prctlSwitch {
	return prctlSwitch{
		name:    "speculation-" + name,
		get:     []uintptr{unix.PR_GET_SPECULATION_CTRL, misfeature},
		set:     []uintptr{unix.PR_SET_SPECULATION_CTRL, misfeature},
		initial: unix.PR_SPEC_PRCTL | initial,
		control: unix.PR_SPEC_PRCTL,
	}
}

// here is the value of this process.
func (s *prctlSwitch) here() (uint64, error) {
	value, err := unix.PrctlRetInt(int(s.get[0]), s.get[1], 0, 0, 0)
	return uint64(value), err
}

// changes reports whether a process here can change the setting.
func (s *prctlSwitch) changes() bool {
	if s.control == 0 {
		return true
	}
	own, err := s.here()
	return err == nil && own&s.control != 0
}

// protected reports a value that says that nobody here has to fear what a thread wants to be spared.
func protected(own uint64) bool {
	return own == unix.PR_SPEC_NOT_AFFECTED || own == unix.PR_SPEC_DISABLE
}

// checkSpeculation reports threads that would be less well protected here.
func checkSpeculation(c *kind.Check, p *image.Process) {
	for i := range p.Threads {
		t := &p.Threads[i]
		for j := range threadSwitches {
			s := &threadSwitches[j]
			for _, v := range t.Switches {
				if v.Name != s.name || s.changes() {
					continue
				}
				if own, err := s.here(); err != nil || !protected(own) {
					c.BlockUnless(c.Consent, migrate.CodeCPU, "choose a host with the same CPU model and mitigations", "thread %d has %s set to %#x (PR_SET_SPECULATION_CTRL), which the destination's CPU or kernel does not support", t.TID, s.name, v.Value)
				}
			}
		}
	}
}
