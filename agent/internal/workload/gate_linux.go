package workload

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/parasite"
)

// A gate is a directory, named after a container's ID, that exists from before its start until the commit.
// While it exists, the wrapper passes the container's runc commands to [Gate]:
//
//	create   runs once, with the placeholder and the agent's capabilities; a restart is refused
//	exec     waits for the commit, and fails after an abort
//
// Gates survive a reboot, so that a restart policy cannot start an unfinished container.

// GateCommand is the first argument with which the wrapper calls the agent's program.
const GateCommand = "runc-gate"

// Wrapper is the path of the script that container managers use in place of runc.
func (h *Host) Wrapper() string { return filepath.Join(h.Dir, "runc") }

func (h *Host) gate(id string) string { return filepath.Join(h.Dir, "gates", id) }

// Install writes the wrapper. Without a gate it only calls runc, so containers keep working after Pagurus is removed.
func (h *Host) Install() error {
	runc, err := lookPath(Runc)
	if err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	self, _ = procfs.CutDeleted(self)
	quote := func(word string) string { return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'" }
	script := fmt.Sprintf(`#!/bin/sh
# Written by migrate-agent. Containers that have migrated to this host need this file.
for id; do :; done
[ -n "$id" ] && [ -e %[1]s/"$id"/%[5]s ] && exec %[2]s %[3]s %[1]s/"$id" %[4]s "$@"
exec %[4]s "$@"
`, quote(h.gate("")), quote(self), GateCommand, quote(runc), closedMarker)
	if old, _ := os.ReadFile(h.Wrapper()); string(old) == script {
		return nil
	}
	if err := os.MkdirAll(h.gate(""), 0o700); err != nil {
		return err
	}
	return atomicfile.Write(h.Wrapper(), []byte(script), 0o700)
}

// closedMarker is the file that makes a directory a gate.
const closedMarker = "closed"

// abortedMarker is in the gate of a container that is being removed.
const abortedMarker = "aborted"

// lentFile lists the agent's capabilities in a gate. The runtime may have more, which the restore would not drop.
const lentFile = "capabilities"

// closeGate journals the container's ID and creates its gate.
func (h *Host) closeGate(s Start, id string) error {
	if !validName.MatchString(id) {
		return fmt.Errorf("%s returned the invalid container ID %q", s.Manager, id)
	}
	s.ID = id
	if err := errors.Join(s.Save(), h.Install(), os.RemoveAll(h.gate(id)), os.MkdirAll(h.gate(id), 0o700)); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(h.gate(id), lentFile), []byte(strings.Join(boundingSet(), " ")), 0o600); err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(h.gate(id), closedMarker), []byte(s.Migration), 0o600)
}

// gated reports whether the instance's migration has a gate for it.
func (h *Host) gated(in *Instance) bool {
	owner, err := os.ReadFile(filepath.Join(h.gate(in.ID), closedMarker))
	return in.ID != "" && err == nil && string(owner) == in.Migration
}

// abortGate makes waiting exec commands fail. Podman cannot remove a container while one waits.
func (h *Host) abortGate(in *Instance) {
	if h.gated(in) {
		_ = os.WriteFile(filepath.Join(h.gate(in.ID), abortedMarker), nil, 0o600) // a full disk must not prevent the removal
	}
}

func (h *Host) openGate(in *Instance) error {
	if !h.gated(in) {
		return nil
	}
	return os.RemoveAll(h.gate(in.ID))
}

// Gate runs one runc command of a gated container. args are the gate, the path of runc and its arguments.
func Gate(args []string) error {
	if len(args) < 4 {
		return errors.New(GateCommand + " is called by the runc wrapper only")
	}
	gate, runc, args := args[0], args[1], args[2:]
	switch verb := slices.IndexFunc(args[:len(args)-1], func(a string) bool { return slices.Contains([]string{"create", "run", "restore", "exec"}, a) }); {
	case verb < 0:
	case args[verb] == "create":
		return createPlaceholder(gate, runc, args[:verb], args[verb+1:])
	case args[verb] == "exec":
		ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
		defer cancel()
		err := await(ctx, "the container's migration", func() (bool, error) {
			if exists(filepath.Join(gate, abortedMarker)) {
				return false, errors.New("the container's migration to this host was aborted")
			}
			return !exists(gate), nil
		})
		if err != nil {
			return err
		}
	default:
		return errMigrating
	}
	return unix.Exec(runc, append([]string{runc}, args...), os.Environ())
}

var errMigrating = errors.New("the container is being migrated to this host and cannot be started")

// An object is a JSON object whose unknown fields and large numbers survive a change.
type object map[string]json.RawMessage

func (o object) set(key string, value any) { o[key], _ = json.Marshal(value) }

// field returns the zero value for a field that is missing or has another type.
func field[T any](o object, key string) (value T) {
	_ = json.Unmarshal(o[key], &value)
	return value
}

// createPlaceholder runs runc create on a changed copy of the bundle, and then makes runc's state
// look as if it had used the original.
func createPlaceholder(gate, runc string, global, args []string) error {
	id, bundle := args[len(args)-1], flagIn(args, "--bundle", "-b")
	if err := os.Mkdir(filepath.Join(gate, "created"), 0o700); err != nil {
		return errMigrating
	}
	var config object
	if err := readJSON(filepath.Join(bundle, "config.json"), &config); err != nil {
		return err
	}
	original := field[object](config, "process")
	if original == nil || flagIn(args, "--preserve-fds", "--console-socket") != "" {
		return errors.New("the container has no process, a terminal or additional descriptors")
	}
	lent, err := os.ReadFile(filepath.Join(gate, lentFile))
	if err != nil {
		return err
	}
	lend(config, bundle, strings.Fields(string(lent)))
	data, _ := json.Marshal(config)
	if err := os.WriteFile(filepath.Join(gate, "config.json"), data, 0o600); err != nil {
		return err
	}
	program, err := placeholderFile()
	if err != nil {
		return err
	}
	defer program.Close()
	cmd := exec.Command(runc, slices.Concat(global, []string{"create"}, withoutFlag(args[:len(args)-1], "--bundle", "-b"), []string{"--bundle", gate, "--preserve-fds", "1", id})...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = os.Stdin, os.Stdout, os.Stderr, []*os.File{program}
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("runc create: %w", err)
	}
	chownPipes(field[int](field[object](original, "user"), "uid"))
	root := flagIn(global, "--root")
	if root == "" {
		root = runcRoot
	}
	if err := restoreState(filepath.Join(root, id, "state.json"), bundle, original["capabilities"]); err != nil {
		return errors.Join(err, exec.Command(runc, append(global, "delete", "--force", id)...).Run())
	}
	return nil
}

// capabilities are the names of Linux's capabilities, by number.
var capabilities = strings.Fields(`CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP LINUX_IMMUTABLE
	NET_BIND_SERVICE NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN
	SYS_BOOT SYS_NICE SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE MAC_ADMIN SYSLOG
	WAKE_ALARM BLOCK_SUSPEND AUDIT_READ PERFMON BPF CHECKPOINT_RESTORE`)

func boundingSet() (all []string) {
	for number, name := range capabilities {
		if has, _ := unix.PrctlRetInt(unix.PR_CAPBSET_READ, uintptr(number), 0, 0, 0); has == 1 {
			all = append(all, "CAP_"+name)
		}
	}
	return all
}

// lend changes an OCI configuration so that it starts the placeholder with the privileges that a restore needs.
// The restore ends by setting the source's credentials, limits and AppArmor profile.
func lend(config object, bundle string, lent []string) {
	all := slices.DeleteFunc(boundingSet(), func(name string) bool { return !slices.Contains(lent, name) })
	process := field[object](config, "process")
	process.set("args", []string{"/proc/self/fd/3"})
	process.set("user", map[string]int{"uid": 0, "gid": 0})
	process.set("capabilities", map[string][]string{"bounding": all, "effective": all, "permitted": all})
	delete(process, "rlimits")
	delete(process, "apparmorProfile")
	config.set("process", process)

	// Relative paths refer to the original bundle.
	root, mounts := field[object](config, "root"), field[[]object](config, "mounts")
	if path := field[string](root, "path"); root != nil && !filepath.IsAbs(path) {
		root.set("path", filepath.Join(bundle, path))
	}
	for _, m := range mounts {
		options := field[[]string](m, "options")
		bind := field[string](m, "type") == "bind" || slices.Contains(options, "bind") || slices.Contains(options, "rbind")
		if source := field[string](m, "source"); bind && !filepath.IsAbs(source) {
			m.set("source", filepath.Join(bundle, source))
		}
	}
	config.set("root", root)
	config.set("mounts", mounts)
}

// restoreState takes the borrowed capabilities out of runc's state, from which runc exec would inherit them.
func restoreState(path, bundle string, capabilities json.RawMessage) error {
	var state object
	if err := readJSON(path, &state); err != nil {
		return err
	}
	config := field[object](state, "config")
	labels := field[[]string](config, "labels")
	at := slices.IndexFunc(labels, func(label string) bool { return strings.HasPrefix(label, bundleLabel) })
	if at < 0 || len(field[[]string](field[object](config, "capabilities"), "Bounding")) == 0 {
		return fmt.Errorf("%s has an unknown format", path)
	}
	labels[at] = bundleLabel + bundle
	config.set("labels", labels)
	if config["capabilities"] = capabilities; capabilities == nil { // runc matches the field names without regard to case
		config.set("capabilities", object{})
	}
	state.set("config", config)
	data, _ := json.Marshal(state)
	return atomicfile.WriteUnsynced(path, data, 0o600)
}

// chownPipes lets the container's user reopen /dev/stdout, as runc would have.
func chownPipes(uid int) {
	for fd := range 3 {
		var st unix.Stat_t
		if unix.Fstat(fd, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFIFO {
			_ = unix.Fchown(fd, uid, -1) // runc ignores such failures too
		}
	}
}

func placeholderFile() (*os.File, error) {
	fd, err := unix.MemfdCreate(parasite.ShellName, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	file := os.NewFile(uintptr(fd), parasite.ShellName)
	if _, err := file.Write(parasite.Placeholder()); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// withoutFlag removes a flag and its value.
func withoutFlag(args []string, names ...string) (rest []string) {
	for i := 0; i < len(args); i++ {
		if name, _, joined := strings.Cut(args[i], "="); !slices.Contains(names, name) {
			rest = append(rest, args[i])
		} else if !joined {
			i++
		}
	}
	return rest
}

func awaitPlaceholder(ctx context.Context, pid int) error {
	return await(ctx, "the placeholder process", func() (bool, error) {
		if stat, err := (procfs.Process{PID: pid}).Stat(); unlessGone(err) != nil {
			return false, err
		} else if err != nil || stat.Exiting() {
			return false, errors.New("the placeholder process exited right after its start")
		}
		return parasite.IsPlaceholder(pid), nil
	})
}
