// Package docker manages containers through the Docker Engine API.
package docker

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/inventory/survey"
	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/migrate"
)

const program = "docker"

// Manager is a [container.Manager].
type Manager struct{ container.Base }

var traits = container.Traits{Manager: program, Client: program, HighLevel: true}

// New returns the manager of a host.
func New(gates oci.Gates) Manager { return Manager{container.Base{Gates: gates, Traits: traits}} }

var _ sandbox.Provider = Manager{}

// Claim implements [container.Manager].
func (k Manager) Claim(ctx context.Context, candidates []*sandbox.Found) (err error) {
	var running map[string]listed
	for _, f := range candidates {
		if namespace, ok := container.ShimNamespace(f); !ok || namespace != "moby" {
			continue
		}
		if running == nil {
			if running, err = listRunning(ctx); err != nil {
				return fmt.Errorf("asking Docker for its containers: %w", err)
			}
		}
		err = errors.Join(err, container.TakeFromShim(f, k, func(id string) string { return cmp.Or(running[id].name(), id) })) // it may be starting or stopping
		f.Group = container.ProjectOf(running[f.ID].Labels)
	}
	return err
}

// A containerSpec travels in the inventory, and both hosts journal it.
type containerSpec struct {
	sandbox.Attachments
	Config, HostConfig oci.Object
	ImageID            string
	ImageLayers        []string `json:",omitempty"`

	Definition *hashedService `json:",omitempty"`
	// Release 5088287 has these in place of Networks.
	Network string // empty unless it is user-defined
	Aliases []string
}

type inspection struct {
	ID, Name, Image string
	State           struct {
		Pid    int
		Paused bool
	}
	Config, HostConfig oci.Object
	Mounts             []struct {
		Type, Name, Source, Destination, Driver string
		RW                                      bool
	}
	NetworkSettings struct {
		Ports    map[string][]oci.Object
		Networks map[string]endpoint
	}
}

func inspect(ctx context.Context, id string) (*inspection, error) {
	c := new(inspection)
	err := get(ctx, "/containers/"+url.PathEscape(id)+"/json", c)
	c.Name = strings.TrimPrefix(c.Name, "/")
	return c, err
}

// Describe implements [sandbox.Manager].
func (k Manager) Describe(ctx context.Context, f *sandbox.Found, o migrate.Options, s *sandbox.Sandbox, member *sandbox.Member) error {
	c, err := inspect(ctx, f.ID)
	if err != nil {
		return err
	}
	f.Name, member.Name = c.Name, c.Name
	spec := containerSpec{Config: c.Config, HostConfig: c.HostConfig, ImageID: c.Image}
	labels := oci.Field[map[string]string](c.Config, "Labels")
	switch {
	case c.State.Paused:
		return container.RefusePaused(f.Name, "docker unpause")
	case labels["com.docker.swarm.task.id"] != "":
		return sandbox.Refusef("let Swarm reschedule it", "container %s is a Swarm task, which is not supported", f.Name)
	case len(oci.Field[[]string](c.HostConfig, "Links")) > 0:
		return sandbox.Refusef("use a user-defined network instead", "container %s has a legacy link (--link), which is not supported", f.Name)
	}
	from := container.Origin{Labels: labels}
	if oci.Field[bool](c.Config, "AttachStdout") && strings.Contains(f.Name, "_") { // no -d, and Docker may have generated the name
		from.Image = oci.Field[string](c.Config, "Image")
	}
	if err := traits.CheckService(ctx, f, from); err != nil {
		return err
	}
	runtime, err := container.ShimRuntime(f)
	if err != nil {
		return err
	}
	if _, err := traits.Describe(f, s, member, runtime); err != nil {
		return err
	}
	image, err := findImage(ctx, c.Image)
	if err != nil {
		return err
	}
	spec.ImageLayers = image.RootFS.Layers
	spec.noteDefinition(ctx, c, member)
	if err := spec.noteMounts(ctx, c, member, o); err != nil {
		return err
	}
	if err := spec.noteNetworks(ctx, c, member); err != nil {
		return err
	}
	if spec.pinPorts(c); !s.Has("uts") {
		delete(spec.Config, "Hostname")
	}
	if err := warnStopped(ctx, member, labels); err != nil {
		return err
	}
	member.Spec, err = json.Marshal(spec)
	return err
}

func warnStopped(ctx context.Context, m *sandbox.Member, labels map[string]string) error {
	project := container.ProjectOf(labels)
	if project == "" {
		return nil
	}
	all, err := listLabelled(ctx, container.ProjectLabel, labels[container.ProjectLabel])
	all = slices.DeleteFunc(all, func(c listed) bool { return c.State == "running" || c.State == "paused" })
	container.WarnStopped(m, project, convert.Each(all, listed.name))
	return err
}

// PublishedPorts implements [sandbox.Publisher].
func (Manager) PublishedPorts(ctx context.Context, f *sandbox.Found) ([]survey.Port, error) {
	var c inspection
	if _, err := find(ctx, "/containers/"+f.ID+"/json", &c); err != nil {
		return nil, err
	}
	return c.publishedPorts()
}

func (c *inspection) publishedPorts() (all []survey.Port, err error) {
	for port, bindings := range c.NetworkSettings.Ports {
		for _, b := range bindings {
			host := oci.Field[string](b, "HostIp")
			if strings.Contains(host, ":") {
				host = "[" + host + "]"
			}
			at, err := netip.ParseAddrPort(host + ":" + oci.Field[string](b, "HostPort"))
			if err != nil {
				return nil, fmt.Errorf("reading the published ports of container %s: %w", strings.TrimPrefix(c.Name, "/"), err)
			}
			all = append(all, survey.Port{At: at, UDP: strings.HasSuffix(port, "/udp")})
		}
	}
	return all, nil
}

// Prefix implements [sandbox.Booter].
func (Manager) Prefix() string { return migrate.ContainerPrefix }

// BootStarts finds containers that have been created again; a migration removes its own from the source.
func (Manager) BootStarts(ctx context.Context, names []string) (all []sandbox.BootStart, err error) {
	if pids, err := command.Daemons("dockerd"); len(pids) == 0 {
		return nil, err
	}
	for _, name := range names {
		var c inspection
		found, err := find(ctx, "/containers/"+name+"/json", &c)
		if err != nil {
			return nil, err
		}
		if policy := oci.Field[string](oci.Field[oci.Object](c.HostConfig, "RestartPolicy"), "Name"); found && c.Name == "/"+name && cmp.Or(policy, "no") != "no" {
			all = append(all, sandbox.BootStart{Workload: migrate.ContainerPrefix + name, Reason: "its restart policy is " + policy, Remedy: "docker update --restart=no " + migrate.ShellQuote(name)})
		}
	}
	return all, nil
}
