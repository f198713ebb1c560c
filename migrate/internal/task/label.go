package task

import (
	"fmt"
	"os"
	"strings"
	"sync"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// Label handles as what a security module (AppArmor, SELinux, Smack) judges a thread. A shell has the agent's label. From
// there an unconfined one may enter any profile of AppArmor (aa_change_profile(2)); SELinux lets no process with threads change.
var Label = kind.Process{
	Name: "security label",
	Dump: func(d *kind.ProcessDump) error {
		if ownLabel() == "" {
			return nil // no module of this host has labels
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
			if t := &p.Threads[i]; !sameLabel(t.Label, ownLabel()) && !canEnter(p, t.Label) {
				c.Degrade(c.AllowDegraded, migrate.CodeDegraded, "load the profile on the destination in the same mode, or start the destination agent with that label", "thread %d has the security label %q, but would have %q on the destination", t.TID, t.Label, ownLabel())
				return // the others have the same one, as a rule
			}
		}
	},
	Restore: func(r *kind.ProcessRestore) error {
		for i := range r.Process.Threads {
			t := &r.Process.Threads[i]
			if sameLabel(t.Label, ownLabel()) || r.AllowDegraded && !canEnter(r.Process, t.Label) {
				continue
			}
			profile := t.Label[:max(strings.LastIndex(t.Label, " ("), 0)] // without its mode
			if err := r.WriteOwn(t.TID, "attr/apparmor/current", "changeprofile "+profile); err != nil {
				return fmt.Errorf("setting the security label of thread %d to %q: %w", t.TID, t.Label, err)
			}
		}
		return nil
	},
}

// canEnter reports a profile that this host has, in the same mode, and that a process can ask for: that takes the host's /proc. From a hat
// it would not find back, without its token (aa_change_hat(2)).
func canEnter(p *image.Process, label string) bool {
	loaded, _ := os.ReadFile("/sys/kernel/security/apparmor/profiles") // or there are none
	return ownLabel() == noProfile && p.Root == "/" && !strings.Contains(label, "//") && strings.Contains("\n"+string(loaded), "\n"+label+"\n")
}

// ownLabel is that of this process; empty: no module of this host has labels.
var ownLabel = sync.OnceValue(func() string {
	text, err := os.ReadFile("/proc/self/attr/current")
	if err != nil { // EINVAL
		return ""
	}
	return parseLabel(text)
})

// parseLabel parses /proc/PID/attr/current (proc_pid_attr(5)), at whose end some modules write a zero.
func parseLabel(text []byte) string { return strings.TrimRight(string(text), "\x00\n") }

// sameLabel reports whether a thread is judged at the destination as it was. Who was not confined is not missed.
func sameLabel(theirs, own string) bool {
	return theirs == own || theirs == "" || theirs == noProfile && own == ""
}

// noProfile is a label of AppArmor, which not every host has.
const noProfile = "unconfined"
