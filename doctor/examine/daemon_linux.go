package examine

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/pagurus-project/pagurus/doctor"
)

// The daemons' programs.
const (
	Agent       = "migrate-agent"
	Coordinator = "migrate-coordinator"
)

// A Service is a daemon as a host starts it.
type Service struct {
	Program string // Agent or Coordinator
	Config  string // the path of its configuration
	User    string // whose rights it has; empty: the caller's, as also if that is not root
}

// Examine has the service's program, which lies beside this one or in the PATH, look at its configuration, and checks that the host
// has what it needs. It may be running or not.
func (s Service) Examine(ctx context.Context) (doctor.Daemon, []doctor.Check) {
	d, failure := s.selfCheck(ctx)
	if failure != nil {
		return d, []doctor.Check{*failure}
	}
	checks := d.Checks
	if !slices.ContainsFunc(checks, func(c doctor.Check) bool { return c.Topic == doctor.Configuration }) {
		checks = append(checks, doctor.Configuration.Pass("%s accepts %s", s.Program, s.Config))
	}
	listening, pid := ports(s.Program, d.Ports)
	checks = append(append(checks, listening...), seeds(ctx, d.Join)...)
	if s.Program == Agent {
		checks = append(checks, agentProcess("/proc", pid)...)
	}
	checks = append(checks, room(d.Directories)...)
	return d, append(checks, Certificates(time.Now(), d.Certificates...)...)
}

func (s Service) selfCheck(ctx context.Context) (d doctor.Daemon, failure *doctor.Check) {
	path, err := find(s.Program)
	if err != nil {
		return d, new(doctor.Configuration.Fail("install it in the same directory as migratectl", "%s exists, but %s is not installed", s.Config, s.Program))
	}
	cmd := exec.CommandContext(ctx, path, "self-check", s.Config)
	if s.User != "" && os.Geteuid() == 0 {
		rights, err := rightsOf(s.User)
		if err != nil {
			return d, new(doctor.Configuration.Fail("run systemd-sysusers, or specify the coordinator's user with --coordinator-user", "%s: %v", s.Program, err))
		}
		cmd.SysProcAttr, cmd.Env = &syscall.SysProcAttr{Credential: rights, Setsid: true}, []string{} // what root has there is not for him, nor his terminal
	}
	out, err := cmd.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("%w: %s", err, strings.TrimSpace(string(exit.Stderr)))
	} else if err == nil {
		err = json.Unmarshal(out, &d)
	}
	if err != nil {
		return d, new(doctor.Configuration.Fail("install the same version as migratectl and make it executable by all users", "%s self-check failed: %v", path, err))
	}
	return d, nil
}

func find(program string) (string, error) {
	if self, err := os.Executable(); err == nil {
		if path, err := exec.LookPath(filepath.Join(filepath.Dir(self), program)); err == nil {
			return path, nil
		}
	}
	return exec.LookPath(program)
}

// rightsOf are those that systemd gives a service of a user.
func rightsOf(name string) (*syscall.Credential, error) {
	u, err := user.Lookup(name)
	if err != nil {
		return nil, err
	}
	groups, err := u.GroupIds()
	if err != nil {
		return nil, err
	}
	var ids []uint32
	for _, text := range append([]string{u.Uid, u.Gid}, groups...) {
		id, err := strconv.ParseUint(text, 10, 32)
		if err != nil {
			return nil, err
		}
		ids = append(ids, uint32(id))
	}
	return &syscall.Credential{Uid: ids[0], Gid: ids[1], Groups: ids[2:]}, nil
}
