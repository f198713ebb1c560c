package task

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// Label handles a thread's AppArmor, SELinux or Smack label. A skeleton starts unconfined or with the agent's label.
// An unconfined thread may enter any AppArmor profile (aa_change_profile(2)). SELinux does not let a process with
// several threads change its label.
var Label = kind.Process{
	Name: "security label",
	Dump: func(d *kind.ProcessDump) error {
		if own, err := ownLabel(); own == "" {
			return err
		}
		for t := range d.Distinct(func(to, from *image.Thread) { to.Label = from.Label }) {
			text, err := d.Proc.Read(fmt.Sprintf("task/%d/attr/current", t.TID))
			if err != nil {
				return err
			}
			t.Label = parseLabel(text)
		}
		return nil
	},
	Check: func(c *kind.Check, p *image.Process) {
		for i := range p.Threads {
			t := &p.Threads[i]
			switch action, err := labelAction(p, t.Label); {
			case err != nil:
				c.Block(migrate.CodeDegraded, "check the destination agent's access to /proc and /sys/kernel/security", "cannot check the security label %q on the destination: %v", t.Label, err)
			case action == loseLabel:
				own, _ := ownLabel() // labelAction has checked the error
				c.BlockUnless(c.Consent, migrate.CodeDegraded, "load the profile on the destination in the same mode, or start the destination agent with that label", "thread %d has the security label %q, but would have %q on the destination", t.TID, t.Label, own)
			default:
				continue
			}
			return // the other threads usually have the same label
		}
	},
	Restore: func(r *kind.ProcessRestore) error {
		actions := make(map[string]labelStep)
		for t := range r.Unfinished() {
			action, known := actions[t.Label]
			if !known {
				var err error
				if action, err = labelAction(r.Process, t.Label); err != nil {
					return err
				}
				actions[t.Label] = action
			}
			if action == keepLabel || action == loseLabel && r.Consent.Has(migrate.CodeDegraded) {
				continue
			}
			if action == loseLabel {
				return fmt.Errorf("the security label %q of thread %d is not available on the destination", t.Label, t.TID)
			}
			profile := t.Label[:max(strings.LastIndex(t.Label, " ("), 0)] // without its mode
			if err := r.WriteOwn(t.TID, "attr/apparmor/current", "changeprofile "+profile); err != nil {
				return fmt.Errorf("setting the security label of thread %d to %q: %w", t.TID, t.Label, err)
			}
		}
		return nil
	},
}

// A labelStep is what the restore does about a label.
type labelStep int

const (
	keepLabel    labelStep = iota // the skeleton's label is equivalent
	enterProfile                  // the thread changes to the AppArmor profile
	loseLabel                     // the thread would be less confined than on the source
)

func labelAction(p *image.Process, label string) (labelStep, error) {
	own, err := ownLabel()
	if err != nil || sameLabel(label, own) {
		return keepLabel, err
	}
	var loaded []byte
	if own == noProfile {
		if loaded, err = os.ReadFile("/sys/kernel/security/apparmor/profiles"); err != nil {
			return keepLabel, err
		}
	}
	return chooseLabelStep(label, own, string(loaded), p.Root == "/"), nil
}

// chooseLabelStep decides about a label that differs from the agent's. loaded lists this host's profiles with their
// modes. Entering a profile needs /proc, which a changed root may lack. A hat cannot be entered, because the thread
// could not leave it without its token (aa_change_hat(2)).
func chooseLabelStep(label, own, loaded string, hasProc bool) labelStep {
	switch {
	case own == noProfile && hasProc && !strings.Contains(label, "//") && strings.Contains("\n"+loaded, "\n"+label+"\n"):
		return enterProfile
	case (own == noProfile || own == "") && strings.HasSuffix(label, " ("+noProfile+")"):
		return keepLabel // AppArmor 4 gives programs such as runc a profile that only names them
	}
	return loseLabel
}

// ownLabel returns this process's label, which is empty if no security module of this host has labels.
var ownLabel = sync.OnceValues(func() (string, error) {
	text, err := os.ReadFile("/proc/self/attr/current")
	if errors.Is(err, unix.EINVAL) || errors.Is(err, os.ErrNotExist) {
		return "", nil
	}
	return parseLabel(text), err
})

// parseLabel parses /proc/PID/attr/current (proc_pid_attr(5)), at whose end some modules write a zero.
func parseLabel(text []byte) string { return strings.TrimRight(string(text), "\x00\n") }

// sameLabel reports whether a thread is judged at the destination as it was. Who was not confined is not missed.
func sameLabel(theirs, own string) bool {
	return theirs == own || theirs == "" || theirs == noProfile && own == ""
}

// noProfile is a label of AppArmor, which not every host has.
const noProfile = "unconfined"
