// Package docker manages containers through the Docker Engine API.
package docker

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"path/filepath"
	"slices"
	"strings"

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

// Claim implements [container.Manager].
func (k Manager) Claim(ctx context.Context, candidates []*sandbox.Found) (err error) {
	var names map[string]string
	for _, f := range candidates {
		if namespace, ok := container.ShimNamespace(f); !ok || namespace != "moby" {
			continue
		}
		if names == nil {
			if names, err = listNames(ctx); err != nil {
				return fmt.Errorf("asking Docker for its containers: %w", err)
			}
		}
		err = errors.Join(err, container.TakeFromShim(f, k, func(id string) string { return cmp.Or(names[id], id) })) // it may be starting or stopping
	}
	return err
}

type containerSpec struct {
	Config, HostConfig oci.Object
	ImageID            string
	Network            string // empty unless it is user-defined
	Aliases            []string
	Volumes            []sandbox.Volume
	Binds              []container.Bind
}

type inspection struct {
	Name, Image string
	State       struct {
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
		Networks map[string]struct{ Aliases []string }
	}
}

// Describe implements [sandbox.Manager].
func (k Manager) Describe(ctx context.Context, f *sandbox.Found, o migrate.Options, s *sandbox.Sandbox, member *sandbox.Member) error {
	var c inspection
	if err := get(ctx, "/containers/"+f.ID+"/json", &c); err != nil {
		return err
	}
	f.Name = strings.TrimPrefix(c.Name, "/")
	spec := containerSpec{Config: c.Config, HostConfig: c.HostConfig, ImageID: c.Image}
	switch labels := oci.Field[map[string]string](c.Config, "Labels"); {
	case c.State.Paused:
		return container.RefusePaused(f.Name, "docker unpause")
	case labels["com.docker.swarm.task.id"] != "":
		return sandbox.Refusef("let Swarm reschedule it", "container %s is a Swarm task, which is not supported", f.Name)
	case len(oci.Field[[]string](c.HostConfig, "Links"))+len(oci.Field[[]string](c.HostConfig, "VolumesFrom")) > 0:
		return sandbox.Refusef("run it without --link and --volumes-from", "container %s depends on other containers", f.Name)
	}
	from := container.Origin{Labels: oci.Field[map[string]string](c.Config, "Labels")}
	if oci.Field[bool](c.Config, "AttachStdout") && strings.Contains(f.Name, "_") { // no -d, and Docker may have generated the name
		from.Image = oci.Field[string](c.Config, "Image")
	}
	if err := traits.CheckService(ctx, f, from); err != nil {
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
	if err := spec.noteVolumes(ctx, &c); err != nil {
		return err
	}
	if _, err := traits.Describe(f, s, member, spec.Volumes); err != nil {
		return err
	}
	spec.noteNetwork(&c, f.ID, s.Has("uts"))
	var err error
	member.Name = f.Name
	member.Spec, err = json.Marshal(spec)
	return err
}

// noteNetwork records a user-defined network, and pins the ports that Docker has chosen.
func (s *containerSpec) noteNetwork(c *inspection, id string, ownHostname bool) {
	for name, n := range c.NetworkSettings.Networks {
		if !slices.Contains([]string{"bridge", "host", "none"}, name) {
			s.Network, s.Aliases = name, slices.DeleteFunc(n.Aliases, func(alias string) bool { return strings.HasPrefix(id, alias) })
			s.HostConfig.Set("NetworkMode", name)
		}
	}
	bindings := oci.Field[map[string][]oci.Object](c.HostConfig, "PortBindings")
	for port, actual := range c.NetworkSettings.Ports {
		chosen := len(bindings[port]) == 0 || oci.Field[string](bindings[port][0], "HostPort") == ""
		if chosen && len(actual) > 0 && bindings != nil {
			bindings[port] = actual
		}
	}
	s.HostConfig.Set("PortBindings", bindings)
	if !ownHostname {
		delete(s.Config, "Hostname")
	}
}

// noteVolumes lists the container's volumes, and has anonymous ones keep their generated names.
func (s *containerSpec) noteVolumes(ctx context.Context, c *inspection) error {
	binds, mounts := oci.Field[[]string](s.HostConfig, "Binds"), oci.Field[[]oci.Object](s.HostConfig, "Mounts")
	for _, m := range c.Mounts {
		if m.Type != "volume" {
			continue
		}
		var volume struct{ Options map[string]string }
		if err := get(ctx, "/volumes/"+m.Name, &volume); err != nil {
			return err
		}
		s.Volumes = append(s.Volumes, sandbox.Volume{Name: m.Name, Path: m.Destination, External: !m.RW || m.Driver != "local" || len(volume.Options) > 0})
		if at := slices.IndexFunc(mounts, func(o oci.Object) bool { return filepath.Clean(oci.Field[string](o, "Target")) == m.Destination }); at >= 0 {
			mounts[at].Set("Source", m.Name)
		} else if !slices.ContainsFunc(binds, func(b string) bool { return strings.HasPrefix(b, m.Name+":") }) {
			binds = append(binds, m.Name+":"+m.Destination)
		}
	}
	s.HostConfig.Set("Binds", binds)
	s.HostConfig.Set("Mounts", mounts)
	return nil
}

// runtime returns the name under which Docker knows the wrapper.
func (k Manager) runtime(ctx context.Context) (string, error) {
	var info struct {
		ServerVersion string
		Runtimes      map[string]struct{ Path string }
	}
	if err := get(ctx, "/info", &info); err != nil {
		return "", err
	}
	if err := errors.Join(command.CheckVersion(program, info.ServerVersion, "20.10.", "23.", "24.", "25.", "26.", "27."), oci.Default.Check(ctx)); err != nil {
		return "", err
	}
	for name, runtime := range info.Runtimes {
		if runtime.Path == k.Wrapper() {
			return name, nil
		}
	}
	return "", sandbox.Refusef(fmt.Sprintf(`add "runtimes": {"pagurus": {"path": %q}} to its daemon.json and reload dockerd`, k.Wrapper()),
		"Docker on the destination does not know the runtime that Pagurus needs")
}

// Check implements [sandbox.Manager].
func (k Manager) Check(ctx context.Context, in *sandbox.Instance) error {
	spec, err := sandbox.SpecOf[containerSpec](in)
	if err != nil || spec.Config == nil || spec.HostConfig == nil {
		return errors.Join(errors.New("the source sent an invalid configuration"), err)
	}
	if _, err := k.runtime(ctx); err != nil {
		return err
	}
	if id, err := imageID(ctx, spec.ImageID); err != nil {
		return err
	} else if id == "" {
		name := oci.Field[string](spec.Config, "Image")
		if id, err = imageID(ctx, name); err != nil {
			return err
		}
		return container.RefuseImage(program, name, spec.ImageID, id)
	}
	var same []listed // not by its path, where the name may also be a prefix of IDs
	if err := get(ctx, "/containers/json?all=1", &same); err != nil {
		return err
	}
	if slices.ContainsFunc(same, func(c listed) bool { return slices.Contains(c.Names, "/"+in.Name) }) {
		return container.RefuseName(in.Name, "docker rm")
	}
	if spec.Network != "" {
		if found, err := find(ctx, "/networks/"+url.PathEscape(spec.Network), nil); err != nil {
			return err
		} else if !found {
			return sandbox.Refusef("create it there with docker network create", "the destination does not have the network %s", spec.Network)
		}
	}
	if err := container.CheckBinds(spec.Binds); err != nil {
		return err
	}
	var have []string
	for _, v := range spec.Volumes {
		if found, err := find(ctx, "/volumes/"+url.PathEscape(v.Name), nil); err != nil {
			return err
		} else if found {
			have = append(have, v.Name)
		}
	}
	in.Created, err = container.CheckVolumes(program, spec.Volumes, have)
	return err
}

// imageID is empty if there is no such image.
func imageID(ctx context.Context, name string) (string, error) {
	var image struct{ ID string }
	_, err := find(ctx, "/images/"+url.PathEscape(name)+"/json", &image)
	return image.ID, err
}

// Start implements [sandbox.Manager].
func (k Manager) Start(ctx context.Context, s sandbox.Start) (int, error) {
	spec, err := sandbox.SpecOf[containerSpec](s.Instance)
	if err != nil {
		return 0, err
	}
	runtime, err := k.runtime(ctx)
	if err != nil {
		return 0, err
	}
	body, labels := spec.Config, oci.Field[map[string]string](spec.Config, "Labels")
	if labels == nil {
		labels = make(map[string]string)
	}
	labels[container.MigrationLabel] = s.Migration
	body.Set("Labels", labels)
	if id, err := imageID(ctx, oci.Field[string](body, "Image")); err != nil {
		return 0, err
	} else if id != spec.ImageID {
		body.Set("Image", spec.ImageID)
	}
	spec.HostConfig.Set("Runtime", runtime)
	body.Set("HostConfig", spec.HostConfig)
	delete(body, "MacAddress")
	if spec.Network != "" {
		endpoint := map[string]any{"Aliases": spec.Aliases}
		if s.Address.IsValid() {
			// Docker derives the MAC address from the IP address, and the source still uses that one.
			mac := append(net.HardwareAddr{0x02}, make([]byte, 5)...)
			_, _ = rand.Read(mac[1:]) // it never fails
			body.Set("MacAddress", mac.String())
			endpoint["IPAMConfig"] = map[string]string{"IPv4Address": s.Address.String()}
		}
		body.Set("NetworkingConfig", map[string]any{"EndpointsConfig": map[string]any{spec.Network: endpoint}})
	}
	var created listed
	if err := call(ctx, http.MethodPost, "/containers/create?name="+url.QueryEscape(s.Name), body, &created); err != nil {
		return 0, err
	}
	if err := k.Close(s, created.ID); err != nil {
		return 0, err
	}
	var c inspection
	if err = call(ctx, http.MethodPost, "/containers/"+s.ID+"/start", nil, nil); err == nil {
		err = get(ctx, "/containers/"+s.ID+"/json", &c)
	}
	return c.State.Pid, err
}

// Remove implements [sandbox.Manager].
func (k Manager) Remove(ctx context.Context, in *sandbox.Instance) error {
	all := []listed{{ID: in.ID}}
	if in.ID == "" { // the agent died, or the creation failed
		filter := fmt.Sprintf(`{"label":[%q]}`, container.MigrationLabel+"="+in.Migration)
		if err := get(ctx, "/containers/json?all=1&filters="+url.QueryEscape(filter), &all); err != nil {
			return err
		}
	}
	for _, c := range all {
		err := call(ctx, http.MethodDelete, "/containers/"+c.ID+"?force=1", nil, nil)
		if err != nil && !errors.Is(err, errNotFound) {
			return err
		}
	}
	for _, v := range in.Created {
		_ = call(ctx, http.MethodDelete, "/volumes/"+v.Name, nil, nil) // it was not created yet, or another container uses it by now
	}
	return nil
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
