package systemd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/internal/procfs"
	sd "github.com/pagurus-project/pagurus/internal/systemd"
)

const dropInName = "zz-pagurus-migration.conf"

func dropIn(unit string) string { return filepath.Join(sd.RunDir, unit+".d", dropInName) }

// gate is a file without which a unit cannot start while it has the drop-in.
func gate(unit string) string { return dropIn(unit) + ".start" }

// quietUnit keeps the start and stop of a unit from acting on anything else. A drop-in cannot remove the dependencies
// OnSuccess= and OnFailure=, but systemd rejects start jobs in the mode "triggering".
const quietUnit = `# Written by migrate-agent for the duration of a migration.
[Unit]
OnSuccessJobMode=triggering
OnFailureJobMode=triggering
SuccessAction=none
FailureAction=none
StartLimitAction=none
JobTimeoutAction=none
RefuseManualStart=no
RefuseManualStop=no
StopWhenUnneeded=no
`

// inertService keeps a service from running any command of its own, from restarting, and from failing when it is killed.
const inertService = `[Service]
ExecReload=
ExecStop=
ExecStopPost=
Restart=no
RestartForceExitStatus=
KillMode=control-group
KillSignal=SIGKILL
SuccessExitStatus=SIGKILL
TimeoutStopSec=10s
WatchdogSec=0
RuntimeMaxSec=infinity
RemoveIPC=no
`

// inertSocket lets a socket bind to a service address before that arrives, and survive connections while its service cannot start.
const inertSocket = `[Socket]
ExecStartPre=
ExecStartPost=
ExecStopPre=
ExecStopPost=
FreeBind=yes
TriggerLimitIntervalSec=0
`

// placeholding starts the placeholder. As standard input it is executable whatever the sandbox hides.
// An AppArmor profile would not let it run; the restore enters the profile instead.
const placeholding = `Type=exec
ExecCondition=
ExecStartPre=
ExecStart=
ExecStart=/proc/self/fd/0
ExecStartPost=
PIDFile=
AppArmorProfile=
RemainAfterExit=no
NotifyAccess=all
StandardInput=file:%s
`

// inertSettings returns the drop-in with which a service or trigger can be started and stopped without effects.
// It replaces a fence with the gate, and keeps the unit's own conditions.
func (p properties) inertSettings() (string, error) {
	own, err := p.settings()
	var conditions []string
	for _, s := range own {
		if s.section == "Unit" && strings.HasPrefix(s.key, "Condition") {
			conditions = append(conditions, s.key+"="+s.value+"\n")
		}
	}
	text := quietUnit + "ConditionPathExists=\n" + strings.Join(conditions, "") + "ConditionPathExists=" + literal(gate(p["Id"])) + "\n"
	switch filepath.Ext(p["Id"]) {
	case ".socket":
		text += inertSocket
	case ".service":
		if text += inertService; p["FileDescriptorStorePreserve"] != "" {
			text += "FileDescriptorStorePreserve=no\n"
		}
	}
	return text, err
}

// literal escapes the specifiers in a value.
func literal(value string) string { return strings.ReplaceAll(value, "%", "%%") }

// execPath finds the program in a property such as ExecStart.
var execPath = regexp.MustCompile(`path=([-\w./+]+) ;`)

// fileOutput matches the values of StandardOutput and StandardError that name a file.
var fileOutput = regexp.MustCompile(`^(file|append|truncate)\b`)

// placeholderSettings follow a service's inertSettings.
func (p properties) placeholderSettings(program string) string {
	settings := fmt.Sprintf(placeholding, literal(program))
	if p["StandardOutput"] == "journal" { // the default would follow standard input
		settings += "StandardOutput=journal\n"
	}
	// systemd would create or truncate a log file, which the source may share. The restore opens it instead.
	if fileOutput.MatchString(p["StandardOutput"]) {
		settings += "StandardOutput=null\n"
	}
	if fileOutput.MatchString(p["StandardError"]) {
		settings += "StandardError=null\n"
	}
	if command := execPath.FindStringSubmatch(p["ExecStart"]); p["SyslogIdentifier"] == "" && command != nil { // the default would be the placeholder's name
		settings += "SyslogIdentifier=" + filepath.Base(command[1]) + "\n"
	}
	return settings
}

// checkInert refuses a service whose other drop-ins override the migration's.
func (p properties) checkInert() error {
	for _, want := range []string{"Restart=no", "ExecStartPre=", "ExecStartPost=", "ExecStop=", "ExecStopPost=", "FailureAction=none", "OnFailureJobMode=triggering"} {
		if key, value, _ := strings.Cut(want, "="); p[key] != value {
			return sandbox.Refusef("rename the unit's drop-ins so that they sort before "+dropInName, "a migration cannot override %s= of %s", key, p["Id"])
		}
	}
	return nil
}

func writeDropIn(path, settings string, write func(string, []byte, os.FileMode) error) error {
	dir := filepath.Dir(path)
	return errors.Join(os.MkdirAll(dir, 0o755), os.Chmod(dir, 0o755), write(path, []byte(settings), 0o644), os.Chmod(path, 0o644))
}

// override writes a unit's drop-in. It takes effect with the next reload.
func override(unit, settings string) error {
	return writeDropIn(dropIn(unit), settings, atomicfile.WriteUnsynced)
}

func removeDropIn(path string) error {
	err := procfs.UnlessGone(os.Remove(path))
	_ = os.Remove(filepath.Dir(path)) // unless it has other drop-ins
	return err
}

// revert reloads even without a drop-in, since an earlier agent may have died after removing it.
func revert(ctx context.Context, units []string) error {
	for _, unit := range units {
		if err := errors.Join(removeDropIn(gate(unit)), removeDropIn(dropIn(unit))); err != nil {
			return err
		}
	}
	return reload(ctx)
}

// reloading serializes this agent's reloads, each of which renumbers systemd's descriptors.
var reloading sync.Mutex

func reload(ctx context.Context) error {
	reloading.Lock()
	defer reloading.Unlock()
	_, err := Systemctl(ctx, "daemon-reload")
	return err
}
