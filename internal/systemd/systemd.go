package systemd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

// timeout catches a systemd that hangs.
const timeout = time.Minute

// RunDir holds the units and drop-ins that last until the next boot. Tests replace it.
var RunDir = "/run/systemd/system"

// Booted reports whether systemd manages this host; see sd_booted(3). It is true in case of doubt, so that the
// query that follows fails instead of being skipped.
func Booted() bool {
	_, err := os.Lstat(RunDir)
	return !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR)
}

// Run runs one of systemd's programs and returns its standard output.
func Run(ctx context.Context, program string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("timed out after %v", timeout))
	defer cancel()
	out, err := exec.CommandContext(ctx, program, args...).Output()
	if err == nil {
		return string(out), nil
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ctx.Err() != nil {
		err = context.Cause(ctx)
	} else if ok {
		err = fmt.Errorf("%w: %s", err, bytes.TrimSpace(exit.Stderr))
	}
	return "", fmt.Errorf("%s: %w", program, err)
}

// Show returns properties of a unit. It fails unless systemd reports the first one.
func Show(ctx context.Context, unit string, names ...string) (map[string]string, error) {
	out, err := Run(ctx, "systemctl", "show", "--property="+strings.Join(names, ","), "--", unit)
	if err != nil {
		return nil, fmt.Errorf("querying %s: %w", unit, err)
	}
	properties := ParseProperties(out)
	if properties[names[0]] == "" {
		return nil, fmt.Errorf("querying %s: systemctl did not report %s", unit, names[0])
	}
	return properties, nil
}

// ParseProperties parses the output of systemctl show for one unit. The values of a repeated key are joined by newlines.
func ParseProperties(text string) map[string]string {
	properties := make(map[string]string)
	for line := range strings.Lines(text) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		if properties[key] != "" {
			value = properties[key] + "\n" + value
		}
		properties[key] = value
	}
	return properties
}

// A Notifier is the address for sd_notify(3). It is empty outside a Type=notify service.
type Notifier string

// TakeNotifier removes NOTIFY_SOCKET from the environment, so that no child process inherits it.
func TakeNotifier() Notifier {
	const variable = "NOTIFY_SOCKET"
	defer os.Unsetenv(variable)
	return Notifier(os.Getenv(variable))
}

// Notify sends assignments such as READY=1.
func (n Notifier) Notify(assignments ...string) error {
	if n == "" {
		return nil
	}
	conn, err := net.Dial("unixgram", string(n))
	if err != nil {
		return fmt.Errorf("notifying systemd: %w", err)
	}
	defer conn.Close()
	if _, err := conn.Write([]byte(strings.Join(assignments, "\n"))); err != nil {
		return fmt.Errorf("notifying systemd: %w", err)
	}
	return nil
}
