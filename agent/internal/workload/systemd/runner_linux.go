package systemd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/migrate"
)

// A Runner is a service whose ExecStart= creates and runs a container, as a Quadlet unit does. The container
// migrates, and takes the service with it. It is a stored format.
type Runner struct {
	Unit string
	Spec unitSpec // only the digest, and the plan for the boot
}

// DescribeRunner inspects the source's service, and adds its warnings to the container's.
func DescribeRunner(ctx context.Context, unit string, o migrate.Options, container *sandbox.Member) (*Runner, error) {
	p, err := show(ctx, unit)
	if err == nil {
		err = p.migratable(unit)
	}
	if err == nil && p["SubState"] == "exited" {
		err = sandbox.Refusef(hintRestart, "%s has started container %s, but does not track it", unit, container.Name)
	}
	if err != nil {
		return nil, err
	}
	member := &sandbox.Member{Instance: &sandbox.Instance{Name: unit}}
	d := &description{Member: member, sandbox: &sandbox.Sandbox{Members: []*sandbox.Member{member}}, options: o, unit: p}
	if d.installed, err = readInstalledUnits(ctx); err != nil {
		return nil, err
	}
	if others := p.related("TriggeredBy", "BindsTo", "RequiredBy", "BoundBy", "ConsistsOf", "PropagatesStopTo"); len(others) > 0 {
		d.degrade("migrate or stop those units too", "%s runs container %s, and is tied to units that stay on the source: %s", unit, container.Name, strings.Join(others, ", "))
	}
	if p["NeedDaemonReload"] == "yes" {
		return nil, sandbox.Refusef("run systemctl daemon-reload on the source", "the files of %s have changed since systemd read them", unit)
	}
	d.spec.Digest, err = p.sourceDigest()
	err = errors.Join(err, d.reviewUnit(p, "Delegate"), d.findStarters(ctx)) // the runtime creates the cgroups below the service's
	if container.Block(member.Refusals...); err != nil {
		return nil, err
	}
	container.Warnings = append(container.Warnings, member.Warnings...)
	return &Runner{Unit: unit, Spec: d.spec}, nil
}

// sourceDigest takes the file that a generated unit comes from, because generators of different versions write different units.
func (p properties) sourceDigest() (string, error) {
	files := p.files()
	files[0] = cmp.Or(p["SourcePath"], files[0])
	return command.Digest(files...)
}

// RunCommand returns the ExecStart= of a service as its files have it.
func RunCommand(ctx context.Context, unit string) (line string, err error) {
	p, err := show(ctx, unit)
	if err != nil {
		return "", err
	}
	all, err := p.settings()
	for _, s := range all {
		if s.section == "Service" && s.key == "ExecStart" {
			line = s.value
		}
	}
	return line, err
}

// Check refuses a destination that does not have the same service, or runs it.
func (r *Runner) Check(ctx context.Context) error {
	if !sandbox.ValidName(r.Unit) || !strings.HasSuffix(r.Unit, ".service") {
		return fmt.Errorf("%q is not a service", r.Unit)
	}
	p, err := show(ctx, r.Unit)
	if err := errors.Join(err, checkVersion(ctx)); err != nil {
		return err
	}
	const hint = "copy the source's Quadlet or unit file there, run systemctl daemon-reload, and leave the service stopped"
	if p["LoadState"] != "loaded" {
		return sandbox.Refusef(hint, "%s, which runs the container, is %s on the destination", r.Unit, p["LoadState"])
	}
	switch digest, err := p.sourceDigest(); {
	case err != nil:
		return err
	case digest != r.Spec.Digest:
		return sandbox.Refusef(hint, "%s or its drop-ins differ on the destination", r.Unit)
	case !p.stopped() || command.Exists(dropIn(r.Unit)):
		return sandbox.Refusef("stop it there with systemctl stop "+r.Unit, "%s is already %s on the destination", r.Unit, p["ActiveState"])
	}
	return p.checkConflicts(ctx)
}

// Start starts the service alone, with a shell script that gets the words of its ExecStart= as arguments.
func (r *Runner) Start(ctx context.Context, script string) error {
	p, err1 := show(ctx, r.Unit)
	line, err2 := RunCommand(ctx, r.Unit)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	settings, err := p.inertSettings()
	if err != nil {
		return err
	}
	settings += fmt.Sprintf("ExecCondition=\nExecStartPre=\nExecStartPost=\nExecStart=\nExecStart=/bin/sh -e %s %s\n", literal(strconv.Quote(script)), line)
	if p["SyslogIdentifier"] == "" { // the default would be the shell's name
		settings += "SyslogIdentifier=podman\n"
	}
	if err := errors.Join(override(r.Unit, settings), os.WriteFile(gate(r.Unit), nil, 0o600), reload(ctx)); err != nil {
		return err
	}
	if p, err = show(ctx, r.Unit); err == nil {
		err = p.checkInert()
	}
	if err == nil {
		_, err = Systemctl(ctx, "start", alone, "--", r.Unit)
	}
	return errors.Join(err, os.Remove(gate(r.Unit)))
}

// Finish gives the service its own settings back. It may be repeated.
func (r *Runner) Finish(ctx context.Context) error {
	if err := errors.Join(liftFences(ctx, r.Unit), revert(ctx, []string{r.Unit})); err != nil {
		return err
	}
	return takeBoot(ctx, r.Unit, &r.Spec)
}

// Remove stops the service without its stop commands, after removeContainer. It may be repeated.
func (r *Runner) Remove(ctx context.Context, in *sandbox.Instance, removeContainer func() error) error {
	var err error
	switch {
	case in.Migration == "":
		var p properties
		if p, err = show(ctx, r.Unit); err == nil {
			settings, _ := p.inertSettings()                                                     // its own conditions do not matter, and its files may be gone
			err = errors.Join(override(r.Unit, settings+"SuccessExitStatus=137\n"), reload(ctx)) // conmon's, after SIGKILL
		}
		if err == nil {
			err = errors.Join(removeContainer(), retire(ctx, r.Unit, &r.Spec))
		}
	case command.Exists(dropIn(r.Unit)):
		err = errors.Join(removeContainer(), withdraw(ctx, &sandbox.Instance{Name: r.Unit}), removeContainer()) // the service may have been creating it
	default:
		return removeContainer()
	}
	if err != nil {
		return err
	}
	return revert(ctx, []string{r.Unit})
}
