package machines

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"
)

// writeSSHConfig adds the machine to the ssh_config file of its directory.
func (m *Machine) writeSSHConfig() error {
	file, err := os.OpenFile(m.SSHConfig(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer file.Close()
	// The default key exchange takes seconds under emulation.
	_, err = fmt.Fprintf(file, `Host %s
	HostName %s
	User root
	IdentityFile %s
	IdentitiesOnly yes
	BatchMode yes
	LogLevel ERROR
	StrictHostKeyChecking no
	UserKnownHostsFile /dev/null
	KexAlgorithms curve25519-sha256
	ConnectTimeout 60
	ServerAliveInterval 10
	ServerAliveCountMax 12
`, m.Name, m.Address, m.image.key())
	return err
}

// SSHConfig is a file for `ssh -F` that reaches all machines with the same directory by name, from their network.
func (m *Machine) SSHConfig() string { return m.dir + "/ssh_config" }

// ssh shares one connection among the commands of a boot, because a login is slow.
func (m *Machine) ssh(ctx context.Context, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, "ssh", append([]string{
		"-F", m.SSHConfig(), "-o", "ControlMaster=auto", "-o", "ControlPersist=600",
		"-o", "ControlPath=" + m.file(fmt.Sprint("ssh", m.Boots())),
	}, args...)...)
}

func (m *Machine) closeConnections() {
	_ = m.network.Run(m.ssh(context.Background(), "-O", "exit", m.Name)) // fails if there is none
}

// Run runs a shell script as root over SSH and returns its standard output and error. The script stops at the first
// command that fails. Its exit code is in an [exec.ExitError].
func (m *Machine) Run(ctx context.Context, script string, stdin io.Reader) (string, error) {
	var out strings.Builder
	cmd := m.ssh(ctx, m.Name, "set -e\n"+script)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = stdin, &out, &out
	err := m.network.Run(cmd)
	return out.String(), err
}

// Wait waits until the machine accepts logins and has finished booting. It fails if a unit has failed.
func (m *Machine) Wait(ctx context.Context) error {
	for {
		out, err := m.Run(ctx, "true", nil)
		if err == nil {
			break
		}
		select {
		case <-time.After(2 * time.Second):
		case <-m.stopped:
			return m.err
		case <-ctx.Done():
			return fmt.Errorf("logging in to %s: %w: %s", m.Name, ctx.Err(), out)
		}
	}
	if out, err := m.Run(ctx, "systemctl is-system-running --wait || { systemctl --failed; false; }", nil); err != nil {
		return fmt.Errorf("booting %s: %w: %s", m.Name, err, out)
	}
	return nil
}
