package podman

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/systemd"
	sd "github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
)

// Check implements [sandbox.Manager].
func (p Manager) Check(ctx context.Context, in *sandbox.Instance) error {
	spec, err := specOf(in)
	if err != nil {
		return err
	}
	version, err := command.Output(ctx, program, "--version")
	if err != nil {
		return err
	}
	_, err = oci.Check(ctx, spec.Runtime)
	if err := errors.Join(command.CheckVersion(program, version, 4, 0), err); err != nil {
		return err
	}
	unlabelled := slices.Contains(spec.Create, "--security-opt=label=disable") || slices.Contains(spec.Create, "--privileged=true")
	if command.Exists("/sys/fs/selinux/enforce") && !unlabelled {
		return container.RefuseSELinux(in.Name, "destination")
	}
	if err := spec.checkObjects(ctx, in.Name); err != nil {
		return err
	}
	if spec.Service != nil {
		err = spec.Service.Check(ctx)
	}
	if spec.Pod != nil {
		err = spec.checkPod(ctx)
	}
	if err != nil {
		return err
	}
	in.Created, err = container.CheckVolumes(ctx, program, p, in, spec.Volumes)
	return err
}

// checkObjects refuses a store that lacks the container's image or secrets, or has its name.
func (s *containerSpec) checkObjects(ctx context.Context, name string) error {
	if found, err := s.has(ctx, "image", s.ImageID); err != nil {
		return err
	} else if !found {
		id, err := s.imageID(ctx, s.Image)
		return cmp.Or(err, container.RefuseImage(program, s.Image, s.ImageID, id))
	}
	if found, err := s.has(ctx, "container", name); err != nil || found {
		return cmp.Or(err, container.RefuseName(name, "podman rm"))
	}
	if s.Network != "" && len(s.Networks) == 0 {
		if found, err := s.has(ctx, "network", s.Network); !found {
			return cmp.Or(err, container.RefuseNetwork(program, s.Network))
		}
	}
	if len(s.Secrets) == 0 {
		return nil
	}
	have, err := s.run(ctx, "secret", "ls", "--format={{.Name}}")
	for _, secret := range s.Secrets {
		if err == nil && !slices.Contains(strings.Fields(have), secret) {
			return sandbox.Refusef("create it there with podman secret create "+migrate.ShellQuote(secret)+" FILE", "the destination does not have the secret %s", secret)
		}
	}
	return err
}

// Start implements [sandbox.Manager].
func (p Manager) Start(ctx context.Context, s sandbox.Start) (int, error) {
	spec, err := specOf(s.Instance)
	if err != nil {
		return 0, err
	}
	runtime, err := oci.Of(spec.Runtime)
	if err == nil {
		err = p.Install(runtime)
	}
	if err != nil {
		return 0, err
	}
	start := p.startContainer
	if spec.Service != nil {
		start = p.startService
	}
	id, err := start(ctx, s, spec, p.Wrapper(runtime))
	if err != nil {
		return 0, err
	}
	c, err := spec.inspect(ctx, id)
	switch {
	case err != nil:
		return 0, err
	case c.Image != spec.ImageID: // a service names it
		return 0, container.RefuseImage(program, spec.Image, spec.ImageID, c.Image)
	case !spec.Compared:
		err = c.compareReleased(spec.Settings)
	}
	return c.State.Pid, err
}

// startContainer creates and starts the container, and returns its ID.
func (p Manager) startContainer(ctx context.Context, s sandbox.Start, spec *containerSpec, wrapper string) (string, error) {
	image := spec.ImageID
	if id, err := spec.imageID(ctx, spec.Image); err != nil {
		return "", err
	} else if id == image {
		image = spec.Image // so that podman ps shows the name
	}
	flags, file, environment := hideVariables(spec.withoutPIDLimit(spec.flagsWith(s.Endpoints)))
	if spec.Pod != nil {
		if err := spec.providePod(ctx, s); err != nil {
			return "", err
		}
		flags = append(flags, "--pod="+spec.Pod.Name)
	}
	flags = append(flags, "--pull=never", "--name="+s.Name, "--label="+container.MigrationLabel+"="+s.Migration, "--", image)
	create, err := command.New(ctx, program, spec.arguments(slices.Concat([]string{"--runtime=" + wrapper, "create", "--env-file=/dev/stdin"}, flags, spec.Command)...)...)
	if err != nil {
		return "", err
	}
	create.Stdin, create.Env = strings.NewReader(file), append(create.Env, environment...)
	id, err := command.Run(ctx, create, program)
	if err == nil {
		err = p.Close(s, id)
	}
	if err != nil {
		return "", err
	}
	return id, p.launch(ctx, spec, wrapper, id)
}

// flagsWith replaces the flags for one network, which release 5088287 needs, with those for the endpoints.
// It takes the names from temporary volumes.
func (s *containerSpec) flagsWith(endpoints []sandbox.Endpoint) []string {
	flags := slices.Clone(s.Create)
	for _, v := range s.Volumes {
		if at := slices.IndexFunc(flags, func(f string) bool { return strings.HasPrefix(f, "--volume="+v.Name+":") }); at >= 0 && v.Temporary {
			flags[at] = "--volume=" + v.Path
		}
	}
	switch {
	case s.Network == "": // it has no network of its own
	case len(s.Networks) > 0:
		flags = slices.DeleteFunc(flags, func(f string) bool {
			return strings.HasPrefix(f, "--network=") || strings.HasPrefix(f, "--network-alias=")
		})
		flags = append(flags, networkFlags(endpoints)...)
	case len(endpoints) > 0 && endpoints[0].Assign != nil:
		flags = append(flags, "--ip="+endpoints[0].Assign[0].String())
	}
	return flags
}

// withoutPIDLimit replaces --pids-limit=0, which runc 1.4 takes as a limit of one. Without the pids
// controller, runc rejects every value, so the flag is omitted.
func (s *containerSpec) withoutPIDLimit(flags []string) []string {
	root, _ := freezer.Mount()
	controllers, _ := os.ReadFile(filepath.Join(root, "cgroup.controllers")) // the limits are compared afterwards
	switch at := slices.Index(flags, "--pids-limit=0"); {
	case at < 0:
	case slices.Contains(strings.Fields(string(controllers)), "pids"):
		flags[at] = "--pids-limit=-1"
	case s.DefaultPIDs:
		return slices.Delete(flags, at, at+1)
	}
	return flags
}

func (s *containerSpec) hasHealthCheck() bool {
	return s.Health || s.Settings["Config.Healthcheck"] != ""
}

// launch starts a container without its first health check, which would wait at the gate while it holds Podman's
// lock on the container. podman init creates the check's timer, which is idle until the check has run once.
func (p Manager) launch(ctx context.Context, spec *containerSpec, wrapper, id string) error {
	do := func(verb string, environment ...string) error {
		cmd, err := command.New(ctx, program, spec.arguments("--runtime="+wrapper, verb, id)...)
		if err != nil {
			return err
		}
		cmd.Env = append(cmd.Env, environment...)
		command.Detach(cmd, p.Host.Group)
		_, err = command.Run(ctx, cmd, "podman "+verb)
		return err
	}
	if !spec.hasHealthCheck() {
		return do("start")
	}
	if err := do("init"); err != nil { // starts conmon, whose environment a restart inherits
		return err
	}
	return do("start", "DISABLE_HC_SYSTEMD=true")
}

// Finish also starts the health check that launch has left out.
func (p Manager) Finish(ctx context.Context, in *sandbox.Instance) error {
	spec, err := specOf(in)
	if err = errors.Join(p.Open(in), err); err == nil && spec.Service != nil {
		err = spec.Service.Finish(ctx)
	}
	if err != nil || in.ID == "" || !spec.hasHealthCheck() || !sd.Booted() {
		return err
	}
	units, err := systemd.Systemctl(ctx, "show", "--property=Unit", "--value", "--", in.ID+"*.timer")
	if err == nil && units != "" {
		_, err = systemd.Systemctl(ctx, append([]string{"start", "--no-block", "--"}, strings.Fields(units)...)...)
	}
	return err
}

// Remove implements [sandbox.Manager].
func (p Manager) Remove(ctx context.Context, in *sandbox.Instance) error {
	spec, err := specOf(in)
	if err != nil {
		return err
	}
	remove := func() (err error) {
		id := in.ID
		if id == "" { // the agent died, or the creation failed
			id, err = spec.run(ctx, "ps", "--all", "--quiet", "--filter=label="+container.MigrationLabel+"="+in.Migration)
		}
		if id != "" {
			_, err = spec.run(ctx, append([]string{"rm", "--force", "--ignore", "--time=0", fmt.Sprint("--volumes=", container.HasTemporary(spec.Volumes))}, strings.Fields(id)...)...)
		}
		return err
	}
	if spec.Service != nil {
		err = spec.Service.Remove(ctx, in, remove)
	} else if err = remove(); err == nil && spec.Pod != nil {
		err = spec.releasePod(ctx, in.Migration)
	}
	if err != nil {
		return err
	}
	for _, v := range in.Created {
		if !v.Temporary {
			_, _ = spec.run(ctx, "volume", "rm", v.Name) // it was not created yet, or another container uses it by now
		}
	}
	return nil
}
