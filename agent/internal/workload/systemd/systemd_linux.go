// Package systemd manages system services that are installed on both hosts. Any goroutine may call it.
//
// A unit gets a drop-in under /run for the duration of its migration. The skeleton cannot be the process that systemd
// starts, because it needs the source's PID. It joins the placeholder's namespaces and cgroup instead, and is then
// announced as the main process (sd_notify(3), MAINPID=).
package systemd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/internal/procfs"
	sd "github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/parasite"
)

// Manager is the [sandbox.Manager] and [sandbox.Finder] for services.
type Manager struct{ Host *sandbox.Host }

// Name implements [sandbox.Manager].
func (Manager) Name() string { return "systemd" }

type unitSpec struct {
	Digest  string // of the unit file and its drop-ins
	PIDFile bool   // the source has one
	Enable  bool   // the destination takes over the start at boot
}

const (
	notifySocket = "/run/systemd/notify"
	dropInName   = "zz-pagurus-migration.conf"
)

// inert keeps a unit from running any command of its own, from restarting, and from failing when it is killed.
const inert = `# Written by migrate-agent for the duration of a migration.
[Service]
ExecReload=
ExecStop=
ExecStopPost=
Restart=no
RestartForceExitStatus=
KillMode=control-group
KillSignal=SIGKILL
SuccessExitStatus=SIGKILL
TimeoutStopSec=10s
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

// execPath finds the program in the property ExecStart.
var execPath = regexp.MustCompile(`path=([-\w./+]+) ;`)

// fileOutput matches the values of StandardOutput and StandardError that name a file.
var fileOutput = regexp.MustCompile(`^(file|append|truncate)\b`)

// supported refuses the settings that a migration would break.
func (p properties) supported(unit string) error {
	if p["SubState"] != "running" {
		return sandbox.Refusef("try again when it is running", "%s is %s (%s)", unit, p["ActiveState"], p["SubState"])
	}
	if triggers := p["TriggeredBy"]; strings.Contains(triggers, ".socket") {
		return sandbox.Refusef("let the service open its own sockets", "%s is socket-activated (%s), which is not supported", unit, triggers)
	}
	for _, rule := range []struct {
		property string
		allowed  []string
	}{
		{"Type", []string{"simple", "exec", "forking", "notify", "notify-reload", "idle"}},
		{"Transient", []string{"no"}},
		{"DynamicUser", []string{"no"}},
		{"RootImage", nil},
		{"RootDirectory", nil},
		{"StandardInput", []string{"null"}},
		{"WatchdogUSec", []string{"0", "infinity"}},
		{"NFileDescriptorStore", []string{"0"}},
		{"JoinsNamespaceOf", nil},
	} {
		if value := p[rule.property]; value != "" && !slices.Contains(rule.allowed, value) {
			return sandbox.Refusef("restart the service on the destination instead", "%s has %s=%s, which is not supported", unit, rule.property, value)
		}
	}
	return nil
}

// Describe implements [sandbox.Manager].
func (m Manager) Describe(ctx context.Context, f *sandbox.Found, o migrate.Options, s *sandbox.Sandbox, member *sandbox.Member) error {
	p, err := show(ctx, f.Name)
	if err != nil {
		return err
	}
	if err := p.supported(f.Name); err != nil {
		return err
	}
	if p["MainPID"] != strconv.Itoa(f.PID) {
		return sandbox.Refusef("use --unit "+f.Name+" without a PID", "process %d is not the main process of %s", f.PID, f.Name)
	}
	if s.Has("pid") {
		return sandbox.Refusef("restart the service on the destination instead", "%s has a PID namespace, which is not supported", f.Name)
	}
	enabled := p["UnitFileState"] == "enabled"
	if enabled {
		member.Review = p.addressWarnings
	}
	spec := unitSpec{PIDFile: p["PIDFile"] != "" && command.Exists(p["PIDFile"]), Enable: enabled && o.TransferBoot}
	if spec.Digest, err = p.digest(); err != nil {
		return err
	}
	switch {
	case spec.Enable:
		member.Warn(migrate.CodeSupervised, "no action needed", "%s will be disabled on the source and enabled on the destination", f.Name)
	case enabled:
		member.Warn(migrate.CodeSupervised, "use --transfer-boot to disable it there and enable it on the destination", "%s is enabled: the source would start it again at boot", f.Name)
	}
	if others := strings.Fields(p["RequiredBy"] + " " + p["BoundBy"] + " " + p["ConsistsOf"]); len(others) > 0 {
		member.Warn(migrate.CodeLost, "start them on the destination", "units that depend on %s stop with it on the source: %s", f.Name, strings.Join(others, ", "))
	}
	if p["PrivateTmp"] != "no" {
		member.Layers = []string{"/tmp", "/var/tmp"}
	}
	member.Layers = append(member.Layers, p.runtimeDirectories()...)
	if member.Streams, err = journalStreams(f.PID); err != nil {
		return fmt.Errorf("inspecting the standard streams of process %d: %w", f.PID, err)
	}
	member.ID = p["InvocationID"]
	member.Spec, err = json.Marshal(spec)
	return err
}

// journalStreams identifies the standard streams of a process that lead to the journal.
func journalStreams(pid int) (ids [][2]uint64, err error) {
	table, err := procfs.Process{PID: pid}.OpenTable()
	if err != nil {
		return nil, err
	}
	defer unix.Close(table)
	for _, stream := range []int{unix.Stdout, unix.Stderr} {
		fd, err := unix.PidfdGetfd(table, stream, 0)
		if errors.Is(err, unix.EBADF) { // it is closed
			continue
		} else if err != nil {
			return nil, os.NewSyscallError("pidfd_getfd", err)
		}
		var st unix.Stat_t
		peer, _ := unix.Getpeername(fd) // fails unless it is a connected socket
		if name, ok := peer.(*unix.SockaddrUnix); ok && strings.HasPrefix(name.Name, "/run/systemd/journal") && unix.Fstat(fd, &st) == nil {
			ids = append(ids, [2]uint64{st.Dev, st.Ino})
		}
		unix.Close(fd)
	}
	return ids, nil
}

// Check implements [sandbox.Manager].
func (m Manager) Check(ctx context.Context, in *sandbox.Instance) error {
	spec, err := sandbox.SpecOf[unitSpec](in)
	if err != nil {
		return err
	}
	version, err := Systemctl(ctx, "--version")
	if err != nil {
		return err
	}
	var number int
	if _, err := fmt.Sscanf(version, "systemd %d", &number); err != nil {
		return fmt.Errorf("parsing the output of systemctl --version: %w", err)
	}
	if number < 247 {
		return sandbox.Refusef("upgrade to systemd 247 or later", "systemd has the unsupported version %d", number)
	}
	var p properties
	err = command.Await(ctx, in.Name+" to find out whether this host has its address", func() (_ bool, err error) {
		p, err = show(ctx, in.Name)
		return !p.deciding(), err
	})
	if err != nil {
		return err
	}
	if p["LoadState"] != "loaded" || !strings.HasSuffix(in.Name, ".service") {
		return sandbox.Refusef("install or unmask it there, and leave it stopped", "%s is %s on the destination", in.Name, p["LoadState"])
	}
	switch digest, err := p.digest(); {
	case err != nil:
		return err
	case digest != spec.Digest:
		return sandbox.Refusef("make the output of systemctl cat "+in.Name+" the same on both hosts", "%s or its drop-ins differ on the destination", in.Name)
	case !p.stopped() || command.Exists(dropIn(in.Name)):
		return sandbox.Refusef("stop it there with systemctl stop "+in.Name, "%s is already %s on the destination", in.Name, p["ActiveState"])
	}
	return p.checkRuntimeDirectories(in.Name)
}

func dropIn(unit string) string { return filepath.Join(sd.RunDir, unit+".d", dropInName) }

func override(ctx context.Context, unit, settings string) error {
	dir := filepath.Dir(dropIn(unit))
	if err := errors.Join(os.MkdirAll(dir, 0o755), os.Chmod(dir, 0o755), atomicfile.WriteUnsynced(dropIn(unit), []byte(settings), 0o644), os.Chmod(dropIn(unit), 0o644)); err != nil {
		return err
	}
	_, err := Systemctl(ctx, "daemon-reload")
	return err
}

// revert reloads even without a drop-in, since an earlier agent may have died after removing it.
func revert(ctx context.Context, unit string) error {
	if err := os.Remove(dropIn(unit)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	_ = os.Remove(filepath.Dir(dropIn(unit))) // unless it has other drop-ins
	_, err := Systemctl(ctx, "daemon-reload")
	return err
}

// Start implements [sandbox.Manager].
func (m Manager) Start(ctx context.Context, start sandbox.Start) (int, error) {
	program := filepath.Join(m.Host.Dir, parasite.ShellName)
	if !command.Exists(program) {
		if err := errors.Join(os.MkdirAll(m.Host.Dir, 0o700), atomicfile.Write(program, parasite.Placeholder(), 0o755)); err != nil {
			return 0, err
		}
	}
	p, err := show(ctx, start.Name)
	if err := errors.Join(err, os.Chmod(program, 0o755)); err != nil {
		return 0, err
	}
	settings := inert + fmt.Sprintf(placeholding, program)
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
	if err := override(ctx, start.Name, settings); err != nil {
		return 0, err
	}
	if p, err = show(ctx, start.Name); err != nil {
		return 0, err
	}
	if !p.stopped() {
		return 0, fmt.Errorf("%s was started on the destination meanwhile", start.Name)
	}
	if err := p.checkRuntimeDirectories(start.Name); err != nil { // the reload may have changed them
		return 0, err
	}
	start.ID = start.Migration // from here on, whatever the unit runs is the migration's
	if err := start.Save(); err != nil {
		return 0, err
	}
	_, _ = Systemctl(ctx, "reset-failed", "--", start.Name) // earlier attempts must not count against its start limit
	if _, err := Systemctl(ctx, "start", "--", start.Name); err != nil {
		return 0, err
	}
	return MainPID(ctx, start.Name)
}

// HandOver implements [sandbox.Manager].
func (Manager) HandOver(ctx context.Context, member *sandbox.Member, root int) error {
	in, placeholder := member.Instance, member.Placeholder
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("socket", err)
	}
	defer unix.Close(fd)
	sender := unix.UnixCredentials(&unix.Ucred{Pid: int32(placeholder)})
	if err := unix.Sendmsg(fd, fmt.Append(nil, "MAINPID=", root), sender, &unix.SockaddrUnix{Name: notifySocket}, 0); err != nil {
		return fmt.Errorf("announcing the main process to systemd: %w", err)
	}
	err = command.Await(ctx, "systemd to accept the main process", func() (bool, error) {
		pid, err := MainPID(ctx, in.Name)
		if err == nil && pid == 0 {
			err = fmt.Errorf("%s has stopped", in.Name)
		}
		return pid == root, err
	})
	if err != nil {
		return err
	}
	return unix.Kill(placeholder, unix.SIGKILL)
}

// Finish implements [sandbox.Manager].
func (m Manager) Finish(ctx context.Context, in *sandbox.Instance) error {
	spec, err := sandbox.SpecOf[unitSpec](in)
	if err != nil {
		return err
	}
	if err := revert(ctx, in.Name); err != nil {
		return err
	}
	p, err := show(ctx, in.Name)
	if err == nil && spec.PIDFile && p["PIDFile"] != "" && p["MainPID"] != "0" {
		err = writePIDFile(p["PIDFile"], p["MainPID"])
	}
	if err == nil && spec.Enable {
		_, err = Systemctl(ctx, "enable", "--", in.Name)
	}
	return err
}

// writePIDFile is for a PID file outside the unit's runtime directory. Reload and stop commands read it.
func writePIDFile(path, pid string) error {
	if info, err := os.Lstat(path); err == nil && info.Mode().IsRegular() {
		if text, err := os.ReadFile(path); err == nil && strings.TrimSpace(string(text)) == pid {
			return nil
		}
	}
	_ = os.Remove(path)
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(file, pid)
	return errors.Join(err, file.Chmod(0o644), file.Close())
}

// Remove implements [sandbox.Manager].
func (m Manager) Remove(ctx context.Context, in *sandbox.Instance) error {
	spec, err := sandbox.SpecOf[unitSpec](in)
	if err != nil {
		return err
	}
	p, err := show(ctx, in.Name)
	if err != nil {
		return err
	}
	ours := in.ID != "" && command.Exists(dropIn(in.Name))
	if in.Migration == "" {
		if ours = p["InvocationID"] == in.ID; ours && !p.stopped() {
			err = override(ctx, in.Name, inert)
		}
	}
	if ours && err == nil {
		_, err = Systemctl(ctx, "stop", "--", in.Name)
		_, _ = Systemctl(ctx, "reset-failed", "--", in.Name) // fails if it is no longer loaded
	}
	if err == nil && in.Migration == "" && spec.Enable {
		_, err = Systemctl(ctx, "disable", "--no-reload", "--", in.Name)
	}
	if err != nil {
		return err
	}
	return revert(ctx, in.Name)
}
