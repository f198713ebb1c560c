package systemd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/parasite"
)

// alone keeps a job from starting or stopping other units.
const alone = "--job-mode=ignore-dependencies"

func (m Manager) installPlaceholder() (program string, err error) {
	program = filepath.Join(m.Host.Dir, parasite.ShellName)
	if !command.Exists(program) {
		err = errors.Join(os.MkdirAll(m.Host.Dir, 0o700), atomicfile.Write(program, parasite.Placeholder(), 0o755))
	}
	return program, errors.Join(err, os.Chmod(program, 0o755))
}

// Prepare implements [sandbox.Preparer]. Afterwards, whatever starts the service starts its placeholder.
func (m Manager) Prepare(ctx context.Context, start sandbox.Start) error {
	spec, err1 := sandbox.SpecOf[unitSpec](start.Instance)
	program, err2 := m.installPlaceholder()
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	units := append(spec.sockets(), start.Name)
	for _, unit := range units {
		p, err := show(ctx, unit)
		if err != nil {
			return err
		}
		settings, err := p.inertSettings()
		if unit == start.Name {
			if settings += p.placeholderSettings(program); spec.NoMain {
				settings += forking
			}
		} else if settings += "Service=" + literal(start.Name) + "\n"; p.stopped() { // it may name an alias that only enabling creates
			start.Started = append(start.Started, unit)
		}
		if err := errors.Join(err, override(unit, settings)); err != nil {
			return err
		}
	}
	if err := reload(ctx); err != nil {
		return err
	}
	p, err := show(ctx, start.Name)
	if err != nil {
		return err
	}
	if !p.stopped() {
		return fmt.Errorf("%s was started on the destination meanwhile", start.Name)
	}
	if err := errors.Join(p.checkInert(), p.checkRuntimeDirectories(start.Name)); err != nil { // the reload may have changed them
		return err
	}
	start.ID = start.Migration // from here on, whatever the unit runs is the migration's
	if err := start.Save(); err != nil {
		return err
	}
	for _, dir := range spec.Directories {
		if err := dir.install(); err != nil {
			return fmt.Errorf("creating %s: %w", dir.Path, err)
		}
	}
	_, _ = Systemctl(ctx, append([]string{"reset-failed", "--"}, units...)...) // earlier attempts must not count against the start limits
	for _, unit := range units {
		if err := os.WriteFile(gate(unit), nil, 0o644); err != nil {
			return err
		}
	}
	return nil
}

// Start implements [sandbox.Manager]. A dry run leaves the units that the service needs as they are.
func (Manager) Start(ctx context.Context, start sandbox.Start) (int, error) {
	spec, err := sandbox.SpecOf[unitSpec](start.Instance)
	if err != nil {
		return 0, err
	}
	mode := "--job-mode=replace"
	if spec.Rehearse {
		mode = alone
	}
	for _, unit := range append(spec.sockets(), start.Name) {
		if _, err := Systemctl(ctx, "start", mode, "--", unit); err != nil {
			return 0, sandbox.Refusef("see journalctl -u "+unit+" there", "%s does not start on the destination: %v", unit, err)
		}
	}
	pid, err := leaderOf(ctx, start.Name)
	if err == nil && pid == 0 {
		err = sandbox.Refusef("see journalctl -u "+start.Name+" there", "%s does not stay active on the destination, or one of its conditions does not hold there", start.Name)
	}
	return pid, err
}

// HandOver implements [sandbox.Manager].
func (Manager) HandOver(ctx context.Context, member *sandbox.Member, root int) error {
	if spec, err := sandbox.SpecOf[unitSpec](member.Instance); err != nil {
		return err
	} else if spec.NoMain {
		return unix.Kill(member.Placeholder, unix.SIGKILL)
	}
	if err := notify(member.Placeholder, fmt.Sprint("MAINPID=", root)); err != nil {
		return err
	}
	err := command.Await(ctx, "systemd to accept the main process", func() (bool, error) {
		pid, err := MainPID(ctx, member.Name)
		if err == nil && pid == 0 {
			err = fmt.Errorf("%s has stopped", member.Name)
		}
		return pid == root, err
	})
	if err != nil {
		return err
	}
	return unix.Kill(member.Placeholder, unix.SIGKILL)
}

// Finish implements [sandbox.Manager].
func (Manager) Finish(ctx context.Context, in *sandbox.Instance) error {
	spec, err := sandbox.SpecOf[unitSpec](in)
	if err != nil {
		return err
	}
	if command.Exists(dropIn(in.Name)) {
		err = createDevices(spec.Devices) // systemd must get the service in any case
	}
	return errors.Join(err, finish(ctx, in.Name, &spec))
}

// finish gives a restored unit its own settings back, and starts the units that belong to it.
func finish(ctx context.Context, name string, spec *unitSpec) error {
	if command.Exists(dropIn(name)) {
		if err := restoreNotified(ctx, name, spec); err != nil {
			return err
		}
	}
	units := spec.units(name)
	if err := errors.Join(liftFences(ctx, name), takeBoot(ctx, name, spec), revert(ctx, units)); err != nil { // a socket may need the aliases
		return err
	}
	p, err := show(ctx, name)
	if err != nil {
		return err
	}
	if spec.PIDFile && p["PIDFile"] != "" && p["MainPID"] != "0" {
		err = writePIDFile(p["PIDFile"], p["MainPID"])
	}
	return errors.Join(err, startTriggers(ctx, spec.Triggers), startUmbrellas(ctx, spec.Umbrellas))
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
