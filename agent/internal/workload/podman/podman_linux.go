// Package podman manages rootful Podman containers through its command line. The destination's container is created
// from the source's podman inspect, or by the systemd service that runs it.
package podman

import (
	"cmp"
	"context"
	"encoding/json"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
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
type Manager struct {
	container.Base
	memberships *sync.Map // see Groups
}

var _ sandbox.Provider = Manager{}

var traits = container.Traits{Manager: program, Client: program, HighLevel: true}

// New returns the manager of a host.
func New(gates oci.Gates) Manager {
	return Manager{container.Base{Gates: gates, Traits: traits}, new(sync.Map)}
}

// Claim implements [container.Manager].
func (p Manager) Claim(_ context.Context, candidates []*sandbox.Found) error {
	for _, f := range candidates {
		if path.Base(f.Arguments[0]) == "conmon" {
			container.Take(f, p, command.Flag(f.Arguments, "-n"), command.Flag(f.Arguments, "-c"), command.Flag(f.Arguments, "-b"))
		}
	}
	return nil
}

// A containerSpec travels in the inventory, and both hosts journal it.
type containerSpec struct {
	client
	sandbox.Attachments
	Create      []string // flags of podman create
	Command     []string
	Image       string
	ImageID     string
	Secrets     []string        `json:",omitempty"`
	Health      bool            `json:",omitempty"` // it has a health check
	DefaultPIDs bool            `json:",omitempty"` // its OCI configuration does not mention a process limit
	Pod         *pod            `json:",omitempty"`
	Service     *systemd.Runner `json:",omitempty"`
	// Compared is false if the source is of release 5088287.
	Compared bool `json:"ComparesAll,omitempty"`

	// Release 5088287 has these in place of Networks and of package settings.
	Network  string
	Settings map[string]string
}

func specOf(in *sandbox.Instance) (*containerSpec, error) {
	spec, err := sandbox.SpecOf[containerSpec](in)
	spec.runtime = cmp.Or(spec.Runtime, oci.Default.Program())
	return &spec, err
}

// Describe implements [sandbox.Manager].
func (p Manager) Describe(ctx context.Context, f *sandbox.Found, o migrate.Options, s *sandbox.Sandbox, member *sandbox.Member) error {
	spec := containerSpec{client: clientOf(f), Compared: true}
	if spec.Global == nil {
		return sandbox.Refusef("migrate only containers of Podman, Docker, containerd or runc", "container %s belongs to CRI-O or another user of conmon", f.Name)
	}
	c, err := spec.inspect(ctx, f.ID)
	if err != nil {
		return err
	}
	member.Name = c.Name
	if err := c.supported(); err != nil {
		return err
	}
	if err := spec.noteService(ctx, f, c, o, member); err != nil {
		return err
	}
	if err := spec.notePod(ctx, c, member); err != nil {
		return err
	}
	config, err := traits.Describe(f, s, member, spec.runtime)
	if err != nil {
		return err
	}
	member.Mounts = slices.DeleteFunc(member.Mounts, func(path string) bool { return path == "/run/.containerenv" }) // Podman 4 leaves it out below a tmpfs
	if err := spec.noteMounts(ctx, c, member, o); err != nil {
		return err
	}
	if err := spec.noteNetworks(ctx, c, member); err != nil {
		return err
	}
	secrets := c.secrets(config)
	if name := c.unknownSecret(secrets); name != "" {
		member.Block(member.Degrade(o, "create the container with the podman command", "the secret %s of container %s would become a plain environment variable", name, c.Name))
	}
	spec.Create, spec.Command, spec.Settings = c.flags(config, spec.Network, secrets), c.Config.Cmd, c.releasedSettings()
	spec.Image, spec.ImageID, spec.Health = c.ImageName, c.Image, c.Config.Healthcheck != nil
	spec.DefaultPIDs = config.Linux.Resources == nil || config.Linux.Resources.Pids == nil
	spec.Secrets = convert.Each(secrets, func(s secret) string { return s.name })
	member.Spec, err = json.Marshal(spec)
	return err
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
