package docker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
)

type version struct{ Version, APIVersion string }

// runtime returns the name under which Docker knows the wrapper of the container's OCI runtime.
func (k Manager) runtime(ctx context.Context, spec *containerSpec, name string) (string, error) {
	var info struct {
		SecurityOptions []string
		Runtimes        map[string]struct{ Path string }
	}
	var v version
	if err := errors.Join(get(ctx, "/info", &info), get(ctx, "/version", &v)); err != nil {
		return "", err
	}
	if !command.AtLeast(v.APIVersion, 1, 41) {
		return "", sandbox.Refusef("upgrade it to 20.10 or later", "Docker has the unsupported version %q", v.Version)
	}
	runtime, err := oci.Check(ctx, spec.Runtime)
	if err != nil {
		return "", err
	}
	unlabelled := oci.Field[bool](spec.HostConfig, "Privileged") || slices.ContainsFunc(oci.Field[[]string](spec.HostConfig, "SecurityOpt"), func(o string) bool {
		return o == "label=disable" || o == "label:disable"
	})
	if slices.Contains(info.SecurityOptions, "name=selinux") && !unlabelled {
		return "", container.RefuseSELinux(name, "destination")
	}
	for _, name := range slices.Sorted(maps.Keys(info.Runtimes)) {
		if info.Runtimes[name].Path == k.Wrapper(runtime) {
			return name, k.Install(runtime)
		}
	}
	return "", sandbox.Refusef(fmt.Sprintf(`add "runtimes": {%q: {"path": %q}} to its daemon.json and reload dockerd`, strings.TrimSuffix("pagurus-"+spec.Runtime, "-"), k.Wrapper(runtime)),
		"Docker on the destination does not know the runtime that Pagurus needs")
}

// Check implements [sandbox.Manager].
func (k Manager) Check(ctx context.Context, in *sandbox.Instance) error {
	spec, err := sandbox.SpecOf[containerSpec](in)
	if err != nil || spec.Config == nil || spec.HostConfig == nil {
		return errors.Join(errors.New("the source sent an invalid configuration"), err)
	}
	if _, err := k.runtime(ctx, &spec, in.Name); err != nil {
		return err
	}
	if _, err := spec.image(ctx); err != nil {
		return err
	}
	var all []listed // not by its path, where the name may also be a prefix of IDs
	if err := get(ctx, "/containers/json?all=1", &all); err != nil {
		return err
	}
	if slices.ContainsFunc(all, func(c listed) bool { return c.name() == in.Name }) {
		return container.RefuseName(in.Name, "docker rm")
	}
	if spec.Network != "" && len(spec.Networks) == 0 {
		if n, err := k.Network(ctx, in, spec.Network); n == nil {
			return cmp.Or(err, container.RefuseNetwork(program, spec.Network))
		}
	}
	in.Created, err = container.CheckVolumes(ctx, program, k, in, spec.Volumes)
	return err
}

// endpoints returns those that the container joins by itself.
func (s *containerSpec) endpoints(all []sandbox.Endpoint) []sandbox.Endpoint {
	switch {
	case strings.HasPrefix(oci.Field[string](s.HostConfig, "NetworkMode"), "container:"):
		return nil
	case len(s.Networks) > 0 || len(all) == 0:
		return all
	case s.Network == "":
		return nil
	}
	e := all[0]
	e.Network.Name, e.Aliases = s.Network, s.Aliases
	return []sandbox.Endpoint{e}
}

// request returns the body of the call that creates the container on its first network.
func (s *containerSpec) request(migration, image, runtime string, endpoints []sandbox.Endpoint) oci.Object {
	body, labels := s.Config, map[string]string{}
	maps.Copy(labels, oci.Field[map[string]string](body, "Labels"))
	labels[container.MigrationLabel] = migration
	body.Set("Labels", labels)
	if body.Set("Image", image); len(oci.Field[[]string](body, "Entrypoint")) == 0 {
		body.Set("Entrypoint", []string{""}) // not the image's
	}
	s.unnameVolumes()
	s.HostConfig.Set("Runtime", runtime)
	body.Set("HostConfig", s.HostConfig)
	delete(body, "MacAddress")
	if len(endpoints) > 0 {
		first := endpointRequest(endpoints[0])
		body.Set("MacAddress", oci.Field[string](first, "MacAddress")) // where Docker 24 and earlier expect it
		body.Set("NetworkingConfig", map[string]any{"EndpointsConfig": map[string]any{endpoints[0].Network.Name: first}})
	}
	return body
}

// Start implements [sandbox.Manager].
func (k Manager) Start(ctx context.Context, s sandbox.Start) (int, error) {
	spec, err := sandbox.SpecOf[containerSpec](s.Instance)
	if err != nil {
		return 0, err
	}
	runtime, err1 := k.runtime(ctx, &spec, s.Name)
	image, err2 := spec.image(ctx)
	if err := errors.Join(err1, err2, spec.updateHash(ctx)); err != nil {
		return 0, err
	}
	var created listed
	endpoints := spec.endpoints(s.Endpoints)
	if err := call(ctx, http.MethodPost, "/containers/create?name="+url.QueryEscape(s.Name), spec.request(s.Migration, image, runtime, endpoints), &created); err != nil {
		return 0, err
	}
	if err := k.Close(s, created.ID); err != nil {
		return 0, err
	}
	steered := false
	for i, e := range endpoints {
		if i > 0 {
			err = call(ctx, http.MethodPost, "/networks/"+url.PathEscape(e.Network.Name)+"/connect", map[string]any{"Container": s.ID, "EndpointConfig": endpointRequest(e)}, nil)
		}
		if err == nil && e.Assign != nil && !e.Pinned && !e.Direct {
			steered, err = true, k.steer(ctx, s.Migration, image, runtime, e)
		}
		if err != nil {
			return 0, err
		}
	}
	if err = call(ctx, http.MethodPost, "/containers/"+s.ID+"/start", nil, nil); err == nil && steered {
		err = removeFillers(ctx, s.Migration)
	}
	if err != nil {
		return 0, err
	}
	c, err := inspect(ctx, s.ID)
	return c.State.Pid, err
}

// Remove implements [sandbox.Manager].
func (k Manager) Remove(ctx context.Context, in *sandbox.Instance) (err error) {
	all := []listed{{ID: in.ID}}
	if in.ID == "" { // the agent died, or the creation failed
		all, err = listLabelled(ctx, container.MigrationLabel, in.Migration)
	}
	if in.Migration != "" {
		err = errors.Join(err, removeFillers(ctx, in.Migration))
	}
	spec, _ := sandbox.SpecOf[containerSpec](in) // the container must go in any case
	for _, c := range all {
		err = errors.Join(err, remove(ctx, c.ID, container.HasTemporary(spec.Volumes)))
	}
	if err != nil {
		return err
	}
	for _, v := range in.Created {
		if !v.Temporary {
			_ = call(ctx, http.MethodDelete, "/volumes/"+v.Name, nil, nil) // it was not created yet, or another container uses it by now
		}
	}
	return nil
}

func remove(ctx context.Context, id string, anonymousVolumes bool) error {
	if err := call(ctx, http.MethodDelete, fmt.Sprintf("/containers/%s?force=1&v=%t", id, anonymousVolumes), nil, nil); !errors.Is(err, errNotFound) {
		return err
	}
	return nil
}
