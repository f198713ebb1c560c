package resource

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/parasite"
)

// login: the user that somebody had logged in as who has started the process, for the audit log
// (/proc/PID/loginuid). It is inherited, so a shell has the agent's.
var login = processKind{
	name: "login",
	dump: func(d *ProcessDump) (err error) {
		d.Process.Login, err = loginOf(d.Proc.Path("loginuid"))
		return err
	},
	check: func(c *Check, p *image.Process) {
		own, err := loginOf("/proc/self/loginuid")
		if err == nil && own != image.NoLogin && own != p.Login && ownCapabilities()&(1<<unix.CAP_AUDIT_CONTROL) == 0 {
			c.Degrade(c.AllowDegraded, migrate.CodePrivilege, "start the agent there as a service, or with CAP_AUDIT_CONTROL", "the audit log there would take process %d for one of user %d", p.PID, own)
		}
	},
	restore: func(r *ProcessRestore) error {
		if own, err := loginOf("/proc/self/loginuid"); err != nil || own == r.Process.Login {
			return err
		}
		for _, tid := range r.Shell.ThreadIDs() {
			if err := setLogin(r.Ctx, r.Shell.Thread(tid), r.Process.Login); err != nil {
				return fmt.Errorf("setting that of thread %d to %d: %w", tid, r.Process.Login, err)
			}
		}
		return nil
	},
}

// setLogin has a thread change its own: nobody else may.
func setLogin(ctx context.Context, t *parasite.Thread, user uint32) error {
	b := t.Batch(ctx)
	open := b.Call(unix.SYS_OPEN, b.String("/proc/thread-self/loginuid"), unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err := b.Run(ctx); err != nil {
		return err
	}
	fd, err := b.Result(open)
	if errors.Is(err, unix.ENOENT) {
		return nil // this kernel does not audit
	}
	if err != nil {
		return err
	}
	b = t.Batch(ctx)
	text := strconv.FormatUint(uint64(user), 10)
	write := b.Call(unix.SYS_WRITE, fd, b.String(text), uintptr(len(text)))
	b.Call(unix.SYS_CLOSE, fd)
	if err := b.Run(ctx); err != nil {
		return err
	}
	if _, err := b.Result(write); !errors.Is(err, unix.EPERM) { // checked at preflight: degraded, and accepted
		return err
	}
	return nil
}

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
