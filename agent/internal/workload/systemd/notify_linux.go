package systemd

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

const notifySocket = "/run/systemd/notify"

// notify sends a message with descriptors to systemd in the name of a process (sd_notify(3)).
func notify(pid int, message string, fds ...int) error {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("socket", err)
	}
	defer unix.Close(fd)
	control := unix.UnixCredentials(&unix.Ucred{Pid: int32(pid)})
	if len(fds) > 0 {
		control = append(control, unix.UnixRights(fds...)...)
	}
	if err := unix.Sendmsg(fd, []byte(message), control, &unix.SockaddrUnix{Name: notifySocket}, 0); err != nil {
		return fmt.Errorf("notifying systemd for process %d: %w", pid, err)
	}
	return nil
}

// Suspend implements [sandbox.StateKeeper]. It stops the watchdog, which would kill a frozen service and restart it.
func (Manager) Suspend(ctx context.Context, in *sandbox.Instance) error {
	spec, err := sandbox.SpecOf[unitSpec](in)
	if err != nil || spec.WatchdogUS == 0 {
		return err
	}
	return setWatchdog(ctx, in.Name, in.ID, 0)
}

// Continue implements [sandbox.StateKeeper].
func (Manager) Continue(ctx context.Context, in *sandbox.Instance) error {
	spec, err := sandbox.SpecOf[unitSpec](in)
	if err != nil || spec.WatchdogUS == 0 {
		return err
	}
	return setWatchdog(ctx, in.Name, in.ID, spec.WatchdogUS)
}

// setWatchdog starts the watchdog of a running service with an interval, or stops it with 0. That lasts until the next start.
// If invocation is set, it leaves any other invocation alone.
func setWatchdog(ctx context.Context, unit, invocation string, microseconds int64) error {
	sent := false
	return command.Await(ctx, "systemd to set the watchdog of "+unit, func() (bool, error) {
		p, err := show(ctx, unit)
		if err != nil || p["MainPID"] == "0" || invocation != "" && p["InvocationID"] != invocation {
			return true, err
		}
		invocation = p["InvocationID"]
		if now, err := parseTimespan(p["WatchdogUSec"]); err != nil || (now == 0) == (microseconds == 0) || sent && p["ActiveState"] == "deactivating" {
			return true, err
		}
		pid, err := strconv.Atoi(p["MainPID"])
		if sent = true; err == nil {
			err = procfs.UnlessGone(notify(pid, fmt.Sprint("WATCHDOG_USEC=", microseconds)))
		}
		return false, err
	})
}

// restoreNotified tells the destination's systemd what the service has told the source's. The placeholder has started without a watchdog.
func restoreNotified(ctx context.Context, unit string, spec *unitSpec) error {
	p, err := show(ctx, unit)
	if pid, _ := strconv.Atoi(p["MainPID"]); err == nil && pid > 0 && p["StatusText"] == "" && spec.Status != "" {
		_ = notify(pid, "STATUS="+strings.ReplaceAll(spec.Status, "\n", " ")) // it is only displayed
	}
	if err != nil || spec.WatchdogUS == 0 {
		return err
	}
	return setWatchdog(ctx, unit, "", spec.WatchdogUS)
}

var (
	timespanPart  = regexp.MustCompile(`^([0-9.]+)([a-z]*)$`)
	timespanUnits = map[string]time.Duration{
		"": time.Second, "us": time.Microsecond, "ms": time.Millisecond, "s": time.Second, "min": time.Minute, "h": time.Hour,
		"d": 24 * time.Hour, "w": 7 * 24 * time.Hour, "month": 2629800 * time.Second, "y": 31557600 * time.Second,
	}
)

// parseTimespan converts a value such as "1min 30s" to microseconds. Infinity is 0.
func parseTimespan(text string) (microseconds int64, err error) {
	for part := range strings.FieldsSeq(strings.TrimPrefix(text, "infinity")) {
		m := timespanPart.FindStringSubmatch(part)
		if m == nil || timespanUnits[m[2]] == 0 {
			return 0, fmt.Errorf("systemctl show reported the invalid time span %q", text)
		}
		n, err := strconv.ParseFloat(m[1], 64)
		if err != nil {
			return 0, err
		}
		microseconds += int64(n*float64(timespanUnits[m[2]].Microseconds()) + 0.5)
	}
	return microseconds, nil
}
