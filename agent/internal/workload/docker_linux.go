package workload

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
)

// docker manages containers through the Docker Engine API.
type docker struct{ *Host }

type dockerSpec struct {
	Config, HostConfig object
	ImageID            string
	Network            string // empty unless it is user-defined
	Aliases            []string
	Volumes            []Volume
	Binds              []bind
}

// dockerSocket finds the API socket of the dockerd that runs on this host.
func dockerSocket() (string, error) {
	pids, sockets, err := listeners("dockerd")
	if err != nil {
		return "", fmt.Errorf("looking for dockerd: %w", err)
	}
	for _, pid := range pids {
		args, err := argumentsOf(pid)
		if unlessGone(err) != nil {
			return "", err
		}
		if path, ok := strings.CutPrefix(flagIn(args, "-H", "--host"), "unix://"); ok && slices.Contains(sockets, path) {
			return path, nil
		}
	}
	for _, path := range sockets {
		if filepath.Base(path) != "metrics.sock" && filepath.Base(filepath.Dir(path)) != "libnetwork" {
			return path, nil
		}
	}
	return "", refusef("start Docker on that host", "no dockerd listens on a Unix socket")
}

// errDockerNotFound is Docker's answer for a missing object. A missing socket is a different error.
var errDockerNotFound = errors.New("not found")

// dockerCall makes one request.
func dockerCall(ctx context.Context, method, path string, in, out any) error {
	socket, err := dockerSocket()
	if err != nil {
		return err
	}
	var body []byte
	if in != nil {
		if body, err = json.Marshal(in); err != nil {
			return err
		}
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://docker"+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	transport := &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return fmt.Errorf("calling Docker: %w", err)
	}
	defer resp.Body.Close()
	if body, err = io.ReadAll(resp.Body); err != nil {
		return fmt.Errorf("calling Docker: %w", err)
	}
	var problem struct{ Message string }
	switch _ = json.Unmarshal(body, &problem); {
	case resp.StatusCode == http.StatusNotFound:
		return fmt.Errorf("docker: %s: %w", problem.Message, errDockerNotFound)
	case resp.StatusCode >= http.StatusBadRequest:
		return fmt.Errorf("docker: %s", cmp.Or(problem.Message, resp.Status))
	case out == nil:
		return nil
	}
	return json.Unmarshal(body, out)
}

func dockerGet(ctx context.Context, path string, out any) error {
	return dockerCall(ctx, http.MethodGet, path, nil, out)
}

// dockerFind reports whether an object exists.
func dockerFind(ctx context.Context, path string, out any) (bool, error) {
	err := dockerGet(ctx, path, out)
	if errors.Is(err, errDockerNotFound) {
		return false, nil
	}
	return err == nil, err
}

type dockerListed struct {
	ID    string
	Names []string
}

// dockerNames returns the names of running containers by ID.
func dockerNames(ctx context.Context) (map[string]string, error) {
	var list []dockerListed
	if err := dockerGet(ctx, "/containers/json", &list); err != nil {
		return nil, err
	}
	names := make(map[string]string)
	for _, c := range list {
		for _, name := range c.Names {
			if strings.Count(name, "/") == 1 { // the others are links
				names[c.ID] = name[1:]
			}
		}
	}
	return names, nil
}

type dockerInspection struct {
	Name, Image string
	State       struct {
		Pid    int
		Paused bool
	}
	Config, HostConfig object
	Mounts             []struct {
		Type, Name, Source, Destination, Driver string
		RW                                      bool
	}
	NetworkSettings struct {
		Ports    map[string][]object
		Networks map[string]struct{ Aliases []string }
	}
}

func (k docker) describe(ctx context.Context, f *Found, o migrate.Options, d *Description) error {
	var c dockerInspection
	if err := dockerGet(ctx, "/containers/"+f.ID+"/json", &c); err != nil {
		return err
	}
	f.Name = strings.TrimPrefix(c.Name, "/")
	spec := dockerSpec{Config: c.Config, HostConfig: c.HostConfig, ImageID: c.Image}
	switch labels := field[map[string]string](c.Config, "Labels"); {
	case c.State.Paused:
		return refusePaused(f.Name, "docker unpause")
	case labels["com.docker.swarm.task.id"] != "":
		return refusef("let Swarm reschedule it", "container %s is a Swarm task, which is not supported", f.Name)
	case len(field[[]string](c.HostConfig, "Links"))+len(field[[]string](c.HostConfig, "VolumesFrom")) > 0:
		return refusef("run it without --link and --volumes-from", "container %s depends on other containers", f.Name)
	}
	from := origin{labels: field[map[string]string](c.Config, "Labels")}
	if field[bool](c.Config, "AttachStdout") && strings.Contains(f.Name, "_") { // no -d, and Docker may have generated the name
		from.image = field[string](c.Config, "Image")
	}
	if err := checkService(ctx, f, from); err != nil {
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
	if err := spec.noteVolumes(ctx, &c); err != nil {
		return err
	}
	if _, err := d.describeContainer(f, spec.Volumes); err != nil {
		return err
	}
	for name, n := range c.NetworkSettings.Networks {
		if !slices.Contains([]string{"bridge", "host", "none"}, name) {
			spec.Network, spec.Aliases = name, slices.DeleteFunc(n.Aliases, func(alias string) bool { return strings.HasPrefix(f.ID, alias) })
			spec.HostConfig.set("NetworkMode", name)
		}
	}
	// Ports that Docker has chosen must stay the same.
	bindings := field[map[string][]object](c.HostConfig, "PortBindings")
	for port, actual := range c.NetworkSettings.Ports {
		chosen := len(bindings[port]) == 0 || field[string](bindings[port][0], "HostPort") == ""
		if chosen && len(actual) > 0 && bindings != nil {
			bindings[port] = actual
		}
	}
	spec.HostConfig.set("PortBindings", bindings)
	if !d.Workload.Has("uts") {
		delete(spec.Config, "Hostname")
	}
	var err error
	d.Instance.Name = f.Name
	d.Instance.Spec, err = json.Marshal(spec)
	return err
}

// noteVolumes lists the container's volumes, and has anonymous ones keep their generated names.
func (s *dockerSpec) noteVolumes(ctx context.Context, c *dockerInspection) error {
	binds, mounts := field[[]string](s.HostConfig, "Binds"), field[[]object](s.HostConfig, "Mounts")
	for _, m := range c.Mounts {
		if m.Type != "volume" {
			continue
		}
		var volume struct{ Options map[string]string }
		if err := dockerGet(ctx, "/volumes/"+m.Name, &volume); err != nil {
			return err
		}
		s.Volumes = append(s.Volumes, Volume{Name: m.Name, Path: m.Destination, External: !m.RW || m.Driver != "local" || len(volume.Options) > 0})
		if at := slices.IndexFunc(mounts, func(o object) bool { return filepath.Clean(field[string](o, "Target")) == m.Destination }); at >= 0 {
			mounts[at].set("Source", m.Name)
		} else if !slices.ContainsFunc(binds, func(bind string) bool { return strings.HasPrefix(bind, m.Name+":") }) {
			binds = append(binds, m.Name+":"+m.Destination)
		}
	}
	s.HostConfig.set("Binds", binds)
	s.HostConfig.set("Mounts", mounts)
	return nil
}

// runtime returns the name under which Docker knows the wrapper.
func (k docker) runtime(ctx context.Context) (string, error) {
	var info struct {
		ServerVersion string
		Runtimes      map[string]struct{ Path string }
	}
	if err := dockerGet(ctx, "/info", &info); err != nil {
		return "", err
	}
	if err := errors.Join(checkVersion(Docker, info.ServerVersion, "20.10.", "23.", "24.", "25.", "26.", "27."), checkRunc(ctx)); err != nil {
		return "", err
	}
	for name, runtime := range info.Runtimes {
		if runtime.Path == k.Wrapper() {
			return name, nil
		}
	}
	return "", refusef(fmt.Sprintf(`add "runtimes": {"pagurus": {"path": %q}} to its daemon.json and reload dockerd`, k.Wrapper()),
		"Docker on the destination does not know the runtime that Pagurus needs")
}

func (k docker) check(ctx context.Context, in *Instance) error {
	spec, err := specOf[dockerSpec](in)
	if err != nil || spec.Config == nil || spec.HostConfig == nil {
		return errors.Join(errors.New("the source sent an invalid configuration"), err)
	}
	if _, err := k.runtime(ctx); err != nil {
		return err
	}
	if id, err := dockerImageID(ctx, spec.ImageID); err != nil {
		return err
	} else if id == "" {
		name := field[string](spec.Config, "Image")
		if id, err = dockerImageID(ctx, name); err != nil {
			return err
		}
		return refuseImage(Docker, name, spec.ImageID, id)
	}
	var same []dockerListed // not by its path, where the name may also be a prefix of IDs
	if err := dockerGet(ctx, "/containers/json?all=1", &same); err != nil {
		return err
	}
	if slices.ContainsFunc(same, func(c dockerListed) bool { return slices.Contains(c.Names, "/"+in.Name) }) {
		return refuseName(in.Name, "docker rm")
	}
	if spec.Network != "" {
		if found, err := dockerFind(ctx, "/networks/"+url.PathEscape(spec.Network), nil); err != nil {
			return err
		} else if !found {
			return refusef("create it there with docker network create", "the destination does not have the network %s", spec.Network)
		}
	}
	if err := checkBinds(spec.Binds); err != nil {
		return err
	}
	var have []string
	for _, v := range spec.Volumes {
		if found, err := dockerFind(ctx, "/volumes/"+url.PathEscape(v.Name), nil); err != nil {
			return err
		} else if found {
			have = append(have, v.Name)
		}
	}
	in.Created, err = checkVolumes(Docker, spec.Volumes, have)
	return err
}

// dockerImageID is empty if there is no such image.
func dockerImageID(ctx context.Context, name string) (string, error) {
	var image struct{ ID string }
	_, err := dockerFind(ctx, "/images/"+url.PathEscape(name)+"/json", &image)
	return image.ID, err
}

func (k docker) start(ctx context.Context, s Start) (int, error) {
	spec, err := specOf[dockerSpec](s.Instance)
	if err != nil {
		return 0, err
	}
	runtime, err := k.runtime(ctx)
	if err != nil {
		return 0, err
	}
	body, labels := spec.Config, field[map[string]string](spec.Config, "Labels")
	if labels == nil {
		labels = make(map[string]string)
	}
	labels[migrationLabel] = s.Migration
	body.set("Labels", labels)
	if id, err := dockerImageID(ctx, field[string](body, "Image")); err != nil {
		return 0, err
	} else if id != spec.ImageID {
		body.set("Image", spec.ImageID)
	}
	spec.HostConfig.set("Runtime", runtime)
	body.set("HostConfig", spec.HostConfig)
	delete(body, "MacAddress")
	if spec.Network != "" {
		endpoint := map[string]any{"Aliases": spec.Aliases}
		if s.Address.IsValid() {
			// Docker derives the MAC address from the IP address, and the source still uses that one.
			mac := append(net.HardwareAddr{0x02}, make([]byte, 5)...)
			_, _ = rand.Read(mac[1:]) // it never fails
			body.set("MacAddress", mac.String())
			endpoint["IPAMConfig"] = map[string]string{"IPv4Address": s.Address.String()}
		}
		body.set("NetworkingConfig", map[string]any{"EndpointsConfig": map[string]any{spec.Network: endpoint}})
	}
	var created dockerListed
	if err := dockerCall(ctx, http.MethodPost, "/containers/create?name="+url.QueryEscape(s.Name), body, &created); err != nil {
		return 0, err
	}
	if err := k.closeGate(s, created.ID); err != nil {
		return 0, err
	}
	var c dockerInspection
	if err = dockerCall(ctx, http.MethodPost, "/containers/"+s.ID+"/start", nil, nil); err == nil {
		err = dockerGet(ctx, "/containers/"+s.ID+"/json", &c)
	}
	return c.State.Pid, err
}

func (k docker) remove(ctx context.Context, in *Instance) error {
	all := []dockerListed{{ID: in.ID}}
	if in.ID == "" { // the agent died, or the creation failed
		filter := fmt.Sprintf(`{"label":[%q]}`, migrationLabel+"="+in.Migration)
		if err := dockerGet(ctx, "/containers/json?all=1&filters="+url.QueryEscape(filter), &all); err != nil {
			return err
		}
	}
	for _, c := range all {
		err := dockerCall(ctx, http.MethodDelete, "/containers/"+c.ID+"?force=1", nil, nil)
		if err != nil && !errors.Is(err, errDockerNotFound) {
			return err
		}
	}
	for _, v := range in.Created {
		_ = dockerCall(ctx, http.MethodDelete, "/volumes/"+v.Name, nil, nil) // it was not created yet, or another container uses it by now
	}
	return nil
}
