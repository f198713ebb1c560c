// Package podman manages rootful Podman containers through its command line. The destination's container is created
// from the source's podman inspect, and refused unless its own podman inspect then shows the same settings.
package podman

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"os/exec"
	"path"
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
)

const program = "podman"

// Manager is a [container.Manager].
type Manager struct{ container.Base }

var traits = container.Traits{Manager: program, Client: program, HighLevel: true}

// New returns the manager of a host.
func New(gates oci.Gates) Manager { return Manager{container.Base{Gates: gates, Traits: traits}} }

// Claim implements [container.Manager].
func (p Manager) Claim(_ context.Context, candidates []*sandbox.Found) error {
	for _, f := range candidates {
		if path.Base(f.Arguments[0]) == "conmon" {
			container.Take(f, p, command.Flag(f.Arguments, "-n"), command.Flag(f.Arguments, "-c"), command.Flag(f.Arguments, "-b"))
		}
	}
	return nil
}

type containerSpec struct {
	Global   map[string][]string // Podman's options, by flag
	Create   []string            // flags of podman create
	Command  []string
	Image    string
	ImageID  string
	Network  string
	Volumes  []sandbox.Volume
	Binds    []container.Bind
	Settings map[string]string // see inspection.settings
}

// globals are the options that select the store and the managers which the container belongs to.
var globals = []string{
	"--root", "--runroot", "--tmpdir", "--volumepath", "--storage-driver", "--storage-opt", "--cgroup-manager",
	"--network-config-dir", "--network-backend", "--events-backend",
}

func (s *containerSpec) arguments(args ...string) (all []string) {
	for _, flag := range globals {
		for _, value := range s.Global[flag] {
			all = append(all, flag+"="+value)
		}
	}
	return append(all, args...)
}

func (s *containerSpec) run(ctx context.Context, args ...string) (string, error) {
	return command.Output(ctx, program, s.arguments(append([]string{"--runtime=runc"}, args...)...)...)
}

// has reports whether an image, container or network exists. Only exit code 1 means that it does not.
func (s *containerSpec) has(ctx context.Context, kind, name string) (bool, error) {
	_, err := s.run(ctx, kind, "exists", "--", name)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 1 {
		return false, nil
	}
	return err == nil, err
}

// imageID is empty if there is no such image.
func (s *containerSpec) imageID(ctx context.Context, name string) (string, error) {
	if found, err := s.has(ctx, "image", name); !found {
		return "", err
	}
	return s.run(ctx, "image", "inspect", "--format={{.Id}}", "--", name)
}

func (s *containerSpec) inspect(ctx context.Context, id string) (*inspection, error) {
	text, err := s.run(ctx, "container", "inspect", id)
	if err != nil {
		return nil, err
	}
	var typed []inspection
	var raw []oci.Object
	if err := errors.Join(json.Unmarshal([]byte(text), &typed), json.Unmarshal([]byte(text), &raw)); err != nil || len(typed) != 1 {
		return nil, errors.Join(errors.New("decoding the output of podman inspect"), err)
	}
	typed[0].raw = raw[0]
	return &typed[0], nil
}

// Describe implements [sandbox.Manager].
func (p Manager) Describe(ctx context.Context, f *sandbox.Found, o migrate.Options, s *sandbox.Sandbox, member *sandbox.Member) error {
	spec := containerSpec{Global: make(map[string][]string)}
	var cleanup []string // conmon's exit command repeats the options
	for i, argument := range f.Arguments[:len(f.Arguments)-1] {
		if argument == "--exit-command-arg" {
			cleanup = append(cleanup, f.Arguments[i+1])
		}
	}
	for i := 1; i < len(cleanup); i++ {
		if flag := cleanup[i-1]; slices.Contains(globals, flag) && cleanup[i] != "" {
			spec.Global[flag] = append(spec.Global[flag], cleanup[i])
		}
	}
	switch runtime := filepath.Base(command.Flag(f.Arguments, "-r")); {
	case len(cleanup) == 0:
		return sandbox.Refusef("migrate only containers of Podman, Docker, containerd or runc", "container %s belongs to CRI-O or another user of conmon", f.Name)
	case runtime != oci.Default.Program():
		return sandbox.Refusef("create it with podman --runtime runc", "container %s uses the OCI runtime %s, and only runc is supported", f.Name, runtime)
	}
	c, err := spec.inspect(ctx, f.ID)
	if err != nil {
		return err
	}
	if err := c.supported(); err != nil {
		return err
	}
	if err := traits.CheckService(ctx, f, container.Origin{Command: c.Config.CreateCommand, Labels: c.Config.Labels}); err != nil {
		return err
	}
	for _, m := range c.Mounts {
		if m.Type == "bind" {
			b, err := container.DescribeBind(member, m.Source, m.Destination, m.RW, o)
			if err != nil {
				return err
			}
			spec.Binds = append(spec.Binds, b)
		}
	}
	if spec.Volumes, err = spec.volumesOf(ctx, c); err != nil {
		return err
	}
	config, err := traits.Describe(f, s, member, spec.Volumes)
	if err != nil {
		return err
	}
	for name := range c.NetworkSettings.Networks {
		spec.Network = name
	}
	if !s.Has("net") || c.HostConfig.NetworkMode == "none" {
		spec.Network = ""
	}
	spec.Create, spec.Command, spec.Settings = c.flags(config, spec.Network), c.Config.Cmd, c.settings()
	spec.Image, spec.ImageID, member.Name = c.ImageName, c.Image, c.Name
	member.Spec, err = json.Marshal(spec)
	return err
}

func (s *containerSpec) volumesOf(ctx context.Context, c *inspection) (all []sandbox.Volume, err error) {
	for _, m := range c.Mounts {
		if m.Type != "volume" {
			continue
		}
		options, err := s.run(ctx, "volume", "inspect", "--format={{len .Options}}", m.Name)
		if err != nil {
			return nil, err
		}
		all = append(all, sandbox.Volume{Name: m.Name, Path: filepath.Clean(m.Destination), External: !m.RW || m.Driver != "local" || options != "0"})
	}
	return all, nil
}

// Check implements [sandbox.Manager].
func (p Manager) Check(ctx context.Context, in *sandbox.Instance) error {
	spec, err := sandbox.SpecOf[containerSpec](in)
	if err != nil {
		return err
	}
	version, err := command.Output(ctx, program, "--version")
	if err != nil {
		return err
	}
	if err := errors.Join(command.CheckVersion(program, version, "4.", "5."), oci.Default.Check(ctx)); err != nil {
		return err
	}
	if found, err := spec.has(ctx, "image", spec.ImageID); err != nil {
		return err
	} else if !found {
		id, err := spec.imageID(ctx, spec.Image)
		if err != nil {
			return err
		}
		return container.RefuseImage(program, spec.Image, spec.ImageID, id)
	}
	if found, err := spec.has(ctx, "container", in.Name); err != nil {
		return err
	} else if found {
		return container.RefuseName(in.Name, "podman rm")
	}
	if spec.Network != "" {
		if found, err := spec.has(ctx, "network", spec.Network); err != nil {
			return err
		} else if !found {
			return sandbox.Refusef("create it there with podman network create", "the destination does not have the network %s", spec.Network)
		}
	}
	if err := container.CheckBinds(spec.Binds); err != nil {
		return err
	}
	if len(spec.Volumes) == 0 {
		return nil
	}
	have, err := spec.run(ctx, "volume", "ls", "--quiet")
	if err == nil {
		in.Created, err = container.CheckVolumes(program, spec.Volumes, strings.Fields(have))
	}
	return err
}

// Start implements [sandbox.Manager].
func (p Manager) Start(ctx context.Context, s sandbox.Start) (int, error) {
	spec, err := sandbox.SpecOf[containerSpec](s.Instance)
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
	args := slices.Concat([]string{"--runtime=" + p.Wrapper(), "create", "--env-file=/dev/stdin"}, flags, []string{"--pull=never", "--name=" + s.Name, "--label=" + container.MigrationLabel + "=" + s.Migration})
	if s.Address.IsValid() {
		args = append(args, "--ip="+s.Address.String())
	}
	create, err := command.New(ctx, program, spec.arguments(slices.Concat(args, []string{"--", image}, spec.Command)...)...)
	if err != nil {
		return 0, err
	}
	create.Stdin, create.Env = strings.NewReader(file), append(create.Env, environment...)
	id, err := command.Run(ctx, create, program)
	if err == nil {
		err = p.Close(s, id)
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
			return 0, sandbox.Refusef("run the container without that option, or configure Podman alike on both hosts",
				"cannot reproduce the setting %s of container %s: it is %s on the source and %s on the destination", key, s.Name, spec.Settings[key], here[key])
		}
	}
	return c.State.Pid, nil
}

func (s *containerSpec) hasHealthCheck() bool { return s.Settings["Config.Healthcheck"] != "" }

// launch starts a container without its first health check, which would wait at the gate while it holds Podman's
// lock on the container. podman init creates the check's timer, which is idle until the check has run once.
func (p Manager) launch(ctx context.Context, spec *containerSpec, id string) error {
	do := func(verb string, environment ...string) error {
		cmd, err := command.New(ctx, program, spec.arguments("--runtime="+p.Wrapper(), verb, id)...)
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
	spec, err := sandbox.SpecOf[containerSpec](in)
	if err := errors.Join(p.Open(in), err); err != nil || in.ID == "" || !spec.hasHealthCheck() || !sd.Booted() {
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
	spec, err := sandbox.SpecOf[containerSpec](in)
	if err != nil {
		return err
	}
	id := in.ID
	if id == "" { // the agent died, or the creation failed
		if id, err = spec.run(ctx, "ps", "--all", "--quiet", "--filter=label="+container.MigrationLabel+"="+in.Migration); err != nil {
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

// Prefix implements [sandbox.Booter].
func (Manager) Prefix() string { return migrate.ContainerPrefix }

// BootStarts checks podman-restart.service, which starts containers of the default store.
func (Manager) BootStarts(ctx context.Context, names []string) (all []sandbox.BootStart, err error) {
	if _, err := command.LookPath(program); err != nil || !sd.Booted() {
		return nil, nil //nolint:nilerr // it has been uninstalled
	}
	service, err := systemd.ShowAll(ctx, "UnitFileState", []string{"podman-restart.service"})
	if err != nil || service[0]["UnitFileState"] != "enabled" {
		return nil, err
	}
	text, err := command.Output(ctx, program, "ps", "--all", "--filter=restart-policy=always", "--format={{.Names}}")
	for name := range strings.FieldsSeq(text) {
		if slices.Contains(names, name) {
			all = append(all, sandbox.BootStart{Workload: migrate.ContainerPrefix + name, Reason: "its restart policy is always", Remedy: "podman rm " + migrate.ShellQuote(name)})
		}
	}
	return all, err
}
