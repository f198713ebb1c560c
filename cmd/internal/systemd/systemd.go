package systemd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"time"
)

// timeout catches a systemd that hangs.
const timeout = time.Minute

// Booted reports whether systemd manages this host; see sd_booted(3).
func Booted() bool {
	_, err := os.Lstat("/run/systemd/system")
	return err == nil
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
	properties := make(map[string]string)
	for line := range strings.Lines(out) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		properties[key] = value
	}
	if properties[names[0]] == "" {
		return nil, fmt.Errorf("querying %s: systemctl did not report %s", unit, names[0])
	}
	return properties, nil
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
