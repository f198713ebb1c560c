package setup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/trust"
)

const logDir = "/var/log/pagurus"

// A daemon runs under systemd if its unit is installed, and otherwise as a background process.
type daemon struct {
	role   trust.Role
	socket string
	ports  []uint16 // the defaults, gossip first
}

var (
	agent       = daemon{trust.RoleAgent, AgentSocket, []uint16{7420, 7421, 7422}}
	coordinator = daemon{trust.RoleCoordinator, coordinatorSocket, []uint16{7410, 7411, 7412, 7413, 7414}}
)

func daemonsOf(granted trust.Role) []daemon {
	if granted == trust.RoleCoordinator {
		return []daemon{coordinator, agent}
	}
	return []daemon{agent}
}

func (d daemon) program() string { return "migrate-" + string(d.role) }
func (d daemon) config() string  { return path(string(d.role) + ".toml") }
func (d daemon) pidFile() string { return "/run/" + d.program() + ".pid" }
func (d daemon) logFile() string { return filepath.Join(logDir, d.program()+".log") }

func (d daemon) executable() (string, error) {
	self, _ := os.Executable() // PATH remains
	for _, name := range []string{filepath.Join("/", filepath.Dir(self), d.program()), d.program()} {
		if found, err := exec.LookPath(name); err == nil {
			return found, nil
		}
	}
	return "", refuse("%s is not installed: put it in the same directory as migratectl", d.program())
}

func (d daemon) running() bool {
	conn, err := net.Dial("unix", d.socket)
	return err == nil && conn.Close() == nil
}

// backgroundPID returns the process that spawn started, or 0 if it has exited.
func (d daemon) backgroundPID() int {
	content, _ := os.ReadFile(d.pidFile())
	pid, _ := strconv.Atoi(strings.TrimSpace(string(content)))
	if exe, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid)); !strings.HasPrefix(filepath.Base(exe), d.program()) {
		return 0
	}
	return pid
}

// hasUnit reports whether systemd manages the host and has the daemon's unit.
func (d daemon) hasUnit(ctx context.Context) (bool, error) {
	if !systemd.Booted() {
		return false, nil
	}
	p, err := systemd.Show(ctx, d.program(), "LoadState")
	return err == nil && p["LoadState"] != "not-found", err
}

func command(ctx context.Context, args ...string) error {
	if out, err := exec.CommandContext(ctx, args[0], args[1:]...).CombinedOutput(); err != nil {
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		return fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(out))
	}
	return nil
}

// spawn starts the daemon in its own session.
func (d daemon) spawn(as *syscall.Credential) error {
	program, err := d.executable()
	if err = cmp.Or(err, os.MkdirAll(logDir, 0o755)); err != nil {
		return err
	}
	log, err := os.OpenFile(d.logFile(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(program, "--config", d.config())
	cmd.Dir, cmd.Env = "/", []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = log, log, &syscall.SysProcAttr{Setsid: true, Credential: as}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("starting %s: %w; install it where all users can execute it, such as /usr/local/bin", d.program(), err)
	}
	return atomicfile.Write(d.pidFile(), fmt.Appendln(nil, cmd.Process.Pid), 0o644)
}

func (d daemon) stop(ctx context.Context) error {
	pid := d.backgroundPID()
	if pid == 0 {
		return command(ctx, "systemctl", "stop", d.program())
	}
	if err := unix.Kill(pid, unix.SIGTERM); err != nil {
		return fmt.Errorf("stopping %s: %w", d.program(), err)
	}
	return poll(ctx, func() error {
		if d.backgroundPID() != 0 {
			return fmt.Errorf("%s (process %d) has not exited", d.program(), pid)
		}
		return nil
	})
}

// prepareCoordinator gives the coordinator's user its directories and access to its keys.
// It returns nil, for root, on a host that has neither the user nor the unit.
func prepareCoordinator(ctx context.Context) (*syscall.Credential, error) {
	dirs := []string{coordinatorData, filepath.Dir(coordinatorSocket)}
	if err := errors.Join(os.MkdirAll(dirs[0], 0o700), os.MkdirAll(dirs[1], 0o755)); err != nil {
		return nil, err
	}
	hasUnit, err := coordinator.hasUnit(ctx)
	if err != nil {
		return nil, err
	}
	u, err := user.Lookup(coordinatorUser)
	if _, unknown := errors.AsType[user.UnknownUserError](err); unknown || errors.Is(err, os.ErrNotExist) {
		if !hasUnit {
			return nil, nil
		}
		if err = command(ctx, "systemd-sysusers", "pagurus.conf"); err == nil {
			u, err = user.Lookup(coordinatorUser)
		}
	}
	if err != nil {
		return nil, err
	}
	uid, uidErr := strconv.Atoi(u.Uid)
	gid, gidErr := strconv.Atoi(u.Gid)
	if err := cmp.Or(uidErr, gidErr); err != nil {
		return nil, err
	}
	errs := []error{os.Chmod(Dir, 0o755)}
	if !hasUnit { // systemd does this itself, recursively
		errs = append(errs, os.Chown(dirs[0], uid, gid), os.Chown(dirs[1], uid, gid))
	}
	for _, key := range []string{path("ca.key"), path("gossip.key"), keyPath(trust.RoleCoordinator)} {
		if exists(key) {
			errs = append(errs, os.Chown(key, 0, gid), os.Chmod(key, 0o640))
		}
	}
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}, errors.Join(errs...)
}
