package task

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// Login handles the user that somebody had logged in as who has started the process, for the audit log
// (/proc/PID/loginuid). It is inherited, so a shell has the agent's.
var Login = kind.Process{
	Name:    "login",
	Refresh: kind.Unchanged,
	Dump: func(d *kind.ProcessDump) (err error) {
		d.Process.Login, err = loginOf(d.Proc.Path("loginuid"))
		for t := range d.Distinct(nil) {
			tid := t.TID
			if tid == d.First() || !d.Inspect || err != nil { // the freeze has no time for that
				continue
			}
			if own, err := loginOf(d.Proc.Path(fmt.Sprintf("task/%d/loginuid", tid))); err == nil && own != d.Process.Login {
				d.Warn(migrate.CodeDegraded, "", "thread %d has its own audit login UID, which will be replaced by that of process %d", tid, d.Proc.PID)
			}
		}
		return err
	},
	Check: func(c *kind.Check, p *image.Process) {
		own, err := loginOf("/proc/self/loginuid")
		if err == nil && own != image.NoLogin && own != p.Login && kind.OwnCapabilities()&(1<<unix.CAP_AUDIT_CONTROL) == 0 {
			c.BlockUnless(c.Consent, migrate.CodePrivilege, "run the destination agent as a system service, or give it CAP_AUDIT_CONTROL", "the destination's audit log would attribute process %d to user %d", p.PID, own)
		}
	},
	Restore: func(r *kind.ProcessRestore) error {
		if own, err := ownLogin(); err != nil || own == r.Process.Login {
			return err
		}
		for t := range r.Unfinished() {
			tid := t.TID
			err := r.WriteOwn(tid, "loginuid", fmt.Sprint(r.Process.Login))
			// The one: this kernel does not audit. The other was checked at preflight: degraded, and accepted.
			if err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.EPERM) {
				return fmt.Errorf("setting the login UID of thread %d to %d: %w", tid, r.Process.Login, err)
			}
		}
		return nil
	},
}

var ownLogin = sync.OnceValues(func() (uint32, error) { return loginOf("/proc/self/loginuid") })

func loginOf(path string) (uint32, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return image.NoLogin, nil // a kernel that does not audit
	}
	if err != nil {
		return 0, err
	}
	n, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 32)
	return uint32(n), err
}
