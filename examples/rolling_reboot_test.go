package examples_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// fakeSSH records the commands that change something, and fails the one that begins with $FAIL.
const fakeSSH = `#!/bin/sh
host=$2 command=$(eval "echo $3")
case $command in
*boot_id) echo "$host $(grep -c "$host: systemctl reboot" "$LOG")" ;;
'migratectl drain'* | 'migratectl undrain'* | 'systemctl reboot') echo "$host: $command" >>"$LOG" ;;
esac
case $command in "$FAIL"*) exit 2 ;; esac
`

func TestRollingReboot(t *testing.T) {
	const (
		drainA  = "a: migratectl drain a --wait --unit x\n"
		refillA = "a: systemctl reboot\na: migratectl undrain a --move-back\n"
		allOfB  = "a: migratectl drain b --wait --unit x\nb: systemctl reboot\na: migratectl undrain b --move-back\n"
	)
	for _, tt := range []struct {
		name, flags, env string
		code             int
		want             string
	}{
		{"success", "--unit x", "FAIL=nothing", 0, drainA + refillA + allOfB},
		{"unreachable cluster", "--unit x", "FAIL=migratectl hosts", 1, ""},
		{"unsafe host", "--unit x", "FAIL=migratectl drain", 1, drainA},
		{"failed boot", "--unit x", "FAIL=systemctl is-system-running", 1, drainA + "a: systemctl reboot\n"},
		{"failed return", "--unit x", "FAIL=migratectl undrain", 1, drainA + refillA},
		{"dry run", "--dry-run", "", 2, ""},
		{"detached", "--unit x --detach=true", "", 2, ""},
		{"bad timeout", "--unit x", "BOOT_TIMEOUT=15m", 2, ""},
	} {
		dir := t.TempDir()
		ssh, log := filepath.Join(dir, "ssh"), filepath.Join(dir, "log")
		if err := errors.Join(os.WriteFile(ssh, []byte(fakeSSH), 0o600), os.WriteFile(log, nil, 0o600)); err != nil {
			t.Fatal(err)
		}
		script := exec.CommandContext(t.Context(), "./rolling-reboot", strings.Fields("--via a a b -- "+tt.flags)...)
		script.Env = append(os.Environ(), "SSH=sh "+ssh, "LOG="+log, tt.env)
		out, _ := script.CombinedOutput() // the exit code is checked below
		got, err := os.ReadFile(log)
		if code := script.ProcessState.ExitCode(); err != nil || code != tt.code || string(got) != tt.want {
			t.Errorf("%s: exit code %d, want %d; ran\n%swant\n%soutput: %s%v", tt.name, code, tt.code, got, tt.want, out, err)
		}
	}
}
