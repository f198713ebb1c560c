package workload

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
)

// podman manages rootful Podman containers through its command line. The destination's container is created
// from the source's podman inspect, and refused unless its own podman inspect then shows the same settings.
type podman struct{ *Host }

type podmanSpec struct {
	Global   map[string][]string // Podman's options, by flag
	Create   []string            // flags of podman create
	Command  []string
	Image    string
	ImageID  string
	Network  string
	Volumes  []Volume
	Binds    []bind
	Settings map[string]string // see podmanInspection.settings
}

// podmanGlobals are the options that select the store and the managers which the container belongs to.
var podmanGlobals = []string{
	"--root", "--runroot", "--tmpdir", "--volumepath", "--storage-driver", "--storage-opt", "--cgroup-manager",
	"--network-config-dir", "--network-backend", "--events-backend",
}

func (s *podmanSpec) arguments(args ...string) (all []string) {
	for _, flag := range podmanGlobals {
		for _, value := range s.Global[flag] {
			all = append(all, flag+"="+value)
		}
	}
	return append(all, args...)
}

func (s *podmanSpec) run(ctx context.Context, args ...string) (string, error) {
	return output(ctx, Podman, s.arguments(append([]string{"--runtime=runc"}, args...)...)...)
}

// has reports whether an image, container or network exists. Only exit code 1 means that it does not.
func (s *podmanSpec) has(ctx context.Context, kind, name string) (bool, error) {
	_, err := s.run(ctx, kind, "exists", "--", name)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 1 {
		return false, nil
	}
	return err == nil, err
}

// imageID is empty if there is no such image.
func (s *podmanSpec) imageID(ctx context.Context, name string) (string, error) {
	if found, err := s.has(ctx, "image", name); !found {
		return "", err
	}
	return s.run(ctx, "image", "inspect", "--format={{.Id}}", "--", name)
}

func (s *podmanSpec) inspect(ctx context.Context, id string) (*podmanInspection, error) {
	text, err := s.run(ctx, "container", "inspect", id)
	if err != nil {
		return nil, err
	}
	var typed []podmanInspection
	var raw []object
	if err := errors.Join(json.Unmarshal([]byte(text), &typed), json.Unmarshal([]byte(text), &raw)); err != nil || len(typed) != 1 {
		return nil, errors.Join(errors.New("decoding the output of podman inspect"), err)
	}
	typed[0].raw = raw[0]
	return &typed[0], nil
}

func (p podman) describe(ctx context.Context, f *Found, o migrate.Options, d *Description) error {
	spec := podmanSpec{Global: make(map[string][]string)}
	var cleanup []string // conmon's exit command repeats the options
	for i, argument := range f.arguments[:len(f.arguments)-1] {
		if argument == "--exit-command-arg" {
			cleanup = append(cleanup, f.arguments[i+1])
		}
	}
	for i := 1; i < len(cleanup); i++ {
		if flag := cleanup[i-1]; slices.Contains(podmanGlobals, flag) && cleanup[i] != "" {
			spec.Global[flag] = append(spec.Global[flag], cleanup[i])
		}
	}
	switch runtime := filepath.Base(f.flag("-r")); {
	case len(cleanup) == 0:
		return refusef("migrate only containers of Podman, Docker, containerd or runc", "container %s belongs to CRI-O or another user of conmon", f.Name)
	case runtime != Runc:
		return refusef("create it with podman --runtime runc", "container %s uses the OCI runtime %s, and only runc is supported", f.Name, runtime)
	}
	c, err := spec.inspect(ctx, f.ID)
	if err != nil {
		return err
	}
	if err := c.supported(); err != nil {
		return err
	}
	if err := checkService(ctx, f, origin{command: c.Config.CreateCommand, labels: c.Config.Labels}); err != nil {
		return err
	}
	for _, m := range c.Mounts {
		if m.Type == "bind" {
			b, err := d.describeBind(m.Source, m.Destination, m.RW, o)
			if err != nil {
				return err
			}
			spec.Binds = append(spec.Binds, b)
		}
	}
	if spec.Volumes, err = spec.volumesOf(ctx, c); err != nil {
		return err
	}
	config, err := d.describeContainer(f, spec.Volumes)
	if err != nil {
		return err
	}
	for name := range c.NetworkSettings.Networks {
		spec.Network = name
	}
	if !d.Workload.Has("net") || c.HostConfig.NetworkMode == "none" {
		spec.Network = ""
	}
	spec.Create, spec.Command, spec.Settings = c.flags(&config, spec.Network), c.Config.Cmd, c.settings()
	spec.Image, spec.ImageID, d.Instance.Name = c.ImageName, c.Image, c.Name
	d.Instance.Spec, err = json.Marshal(spec)
	return err
}

func (s *podmanSpec) volumesOf(ctx context.Context, c *podmanInspection) (all []Volume, err error) {
	for _, m := range c.Mounts {
		if m.Type != "volume" {
			continue
		}
		options, err := s.run(ctx, "volume", "inspect", "--format={{len .Options}}", m.Name)
		if err != nil {
			return nil, err
		}
		all = append(all, Volume{Name: m.Name, Path: filepath.Clean(m.Destination), External: !m.RW || m.Driver != "local" || options != "0"})
	}
	return all, nil
}

func (p podman) check(ctx context.Context, in *Instance) error {
	spec, err := specOf[podmanSpec](in)
	if err != nil {
		return err
	}
	version, err := output(ctx, Podman, "--version")
	if err != nil {
		return err
	}
	if err := errors.Join(checkVersion(Podman, version, "4.", "5."), checkRunc(ctx)); err != nil {
		return err
	}
	if found, err := spec.has(ctx, "image", spec.ImageID); err != nil {
		return err
	} else if !found {
		id, err := spec.imageID(ctx, spec.Image)
		if err != nil {
			return err
		}
		return refuseImage(Podman, spec.Image, spec.ImageID, id)
	}
	if found, err := spec.has(ctx, "container", in.Name); err != nil {
		return err
	} else if found {
		return refuseName(in.Name, "podman rm")
	}
	if spec.Network != "" {
		if found, err := spec.has(ctx, "network", spec.Network); err != nil {
			return err
		} else if !found {
			return refusef("create it there with podman network create", "the destination does not have the network %s", spec.Network)
		}
	}
	if err := checkBinds(spec.Binds); err != nil {
		return err
	}
	if len(spec.Volumes) == 0 {
		return nil
	}
	have, err := spec.run(ctx, "volume", "ls", "--quiet")
	if err == nil {
		in.Created, err = checkVolumes(Podman, spec.Volumes, strings.Fields(have))
	}
	return err
}

func (p podman) start(ctx context.Context, s Start) (int, error) {
	spec, err := specOf[podmanSpec](s.Instance)
	if err != nil {
		return 0, err
	}
	if err := p.Install(); err != nil {
		return 0, err
	}
	image := spec.ImageID
	if id, err := spec.imageID(ctx, spec.Image); err != nil {
		return 0, err
	} else if id == image {
		image = spec.Image // so that podman ps shows the name
	}
	flags, file, environment := hideVariables(spec.Create)
	args := slices.Concat([]string{"--runtime=" + p.Wrapper(), "create", "--env-file=/dev/stdin"}, flags, []string{"--pull=never", "--name=" + s.Name, "--label=" + migrationLabel + "=" + s.Migration})
	if s.Address.IsValid() {
		args = append(args, "--ip="+s.Address.String())
	}
	create, err := command(ctx, Podman, spec.arguments(slices.Concat(args, []string{"--", image}, spec.Command)...)...)
	if err != nil {
		return 0, err
	}
	create.Stdin, create.Env = strings.NewReader(file), append(create.Env, environment...)
	id, err := run(ctx, create, Podman)
	if err == nil {
		err = p.closeGate(s, id)
	}
	if err != nil {
		return 0, err
	}
	if err := p.launch(ctx, &spec, id); err != nil {
		return 0, err
	}
	c, err := spec.inspect(ctx, id)
	if err != nil {
		return 0, err
	}
	here := c.settings()
	for _, key := range slices.Sorted(maps.Keys(spec.Settings)) {
		if here[key] != spec.Settings[key] {
			return 0, refusef("run the container without that option, or configure Podman alike on both hosts",
				"cannot reproduce the setting %s of container %s: it is %s on the source and %s on the destination", key, s.Name, spec.Settings[key], here[key])
		}
	}
	return c.State.Pid, nil
}

func (s *podmanSpec) hasHealthCheck() bool { return s.Settings["Config.Healthcheck"] != "" }

// launch starts a container without its first health check, which would wait at the gate while it holds Podman's
// lock on the container. podman init creates the check's timer, which is idle until the check has run once.
func (p podman) launch(ctx context.Context, spec *podmanSpec, id string) error {
	do := func(verb string, environment ...string) error {
		cmd, err := command(ctx, Podman, spec.arguments("--runtime="+p.Wrapper(), verb, id)...)
		if err != nil {
			return err
		}
		cmd.Env = append(cmd.Env, environment...)
		p.detach(cmd)
		_, err = run(ctx, cmd, "podman "+verb)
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

// finish starts the health check that launch has left out.
func (p podman) finish(ctx context.Context, in *Instance) error {
	spec, err := specOf[podmanSpec](in)
	if err != nil || in.ID == "" || !spec.hasHealthCheck() || !exists(systemdDir) {
		return err
	}
	units, err := systemctl(ctx, "show", "--property=Unit", "--value", "--", in.ID+"*.timer")
	if err == nil && units != "" {
		_, err = systemctl(ctx, append([]string{"start", "--no-block", "--"}, strings.Fields(units)...)...)
	}
	return err
}

func (p podman) remove(ctx context.Context, in *Instance) error {
	spec, err := specOf[podmanSpec](in)
	if err != nil {
		return err
	}
	id := in.ID
	if id == "" { // the agent died, or the creation failed
		if id, err = spec.run(ctx, "ps", "--all", "--quiet", "--filter=label="+migrationLabel+"="+in.Migration); err != nil {
			return err
		}
	}
	if id != "" {
		if _, err := spec.run(ctx, "rm", "--force", "--ignore", "--time=0", id); err != nil {
			return err
		}
	}
	for _, v := range in.Created {
		_, _ = spec.run(ctx, "volume", "rm", v.Name) // it was not created yet, or another container uses it by now
	}
	return nil
}
