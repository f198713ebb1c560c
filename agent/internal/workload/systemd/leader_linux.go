package systemd

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

// A service is its cgroup. One process, its leader, names it in listings and migrations: the main process or,
// if systemd knows none, as with Postfix and init scripts, the oldest one.

const leaderProperties = "MainPID,ControlGroup,ActiveState"

func (p properties) hasMain() bool { return p["MainPID"] != "0" }

// leader returns 0 for a service that is not running.
func (p properties) leader() (int, error) {
	pid, err := strconv.Atoi(p["MainPID"])
	if err != nil {
		return 0, fmt.Errorf("systemctl show did not report the main process of %s: %w", p["Id"], err)
	}
	if pid != 0 || p["ControlGroup"] == "" || p["ActiveState"] != "active" && p["ActiveState"] != "reloading" {
		return pid, nil
	}
	pids, err := pidsIn(p["ControlGroup"])
	var started uint64
	for _, candidate := range pids {
		stat, statErr := procfs.Process{PID: candidate}.Stat()
		if err = errors.Join(err, procfs.UnlessGone(statErr)); statErr != nil || stat.PPID != 1 || stat.Exiting() {
			continue
		}
		if pid == 0 || stat.StartTime < started || stat.StartTime == started && candidate < pid {
			pid, started = candidate, stat.StartTime
		}
	}
	return pid, err
}

func leaderOf(ctx context.Context, unit string) (int, error) {
	all, err := ShowAll(ctx, leaderProperties, []string{unit})
	if err != nil {
		return 0, err
	}
	return all[0].leader()
}

// forking follows placeholding for a service without a main process. If the destination's systemd had
// known one, it would stop the service when that process exits, or after the next reload.
const forking = `Type=forking
GuessMainPID=no
ExecStart=
ExecStart=setsid --fork /proc/self/fd/0
`

// initScript returns the script that a unit is generated from, or "".
func (p properties) initScript() string {
	if path := p["SourcePath"]; strings.HasPrefix(path, "/etc/") && strings.Contains(path, "/init.d/") {
		return path
	}
	return ""
}

var doesNothing = regexp.MustCompile(`^\{ path=(/usr)?/bin/true ;[^\n]*$`)

// findUmbrellas notes the active units that only pass commands on to the service, as postfix.service does to its instances.
func (d *description) findUmbrellas(ctx context.Context) error {
	names := d.unit.related("PartOf")
	units, err := showEach(ctx, umbrellaProperties, names)
	for _, name := range names {
		if p := units[name]; p["ActiveState"] == "active" && p.isUmbrella() {
			d.spec.Umbrellas = append(d.spec.Umbrellas, name)
		}
	}
	return err
}

const umbrellaProperties = "ActiveState,ExecStart,ExecStartPre,ExecStartPost"

func (p properties) isUmbrella() bool {
	return doesNothing.MatchString(p["ExecStart"]) && p["ExecStartPre"]+p["ExecStartPost"] == ""
}

// startUmbrellas starts none of their other parts. systemd refuses to reload an inactive unit.
func startUmbrellas(ctx context.Context, names []string) error {
	units, err := showEach(ctx, umbrellaProperties, names)
	for name, p := range units {
		if err == nil && p.stopped() && p.isUmbrella() {
			_, err = Systemctl(ctx, "start", "--no-block", alone, "--", name)
		}
	}
	return err
}
