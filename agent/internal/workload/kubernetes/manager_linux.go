package kubernetes

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/network/podnet"
	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
	"github.com/pagurus-project/pagurus/internal/podop"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// Manager is a [container.Manager].
type Manager struct{ container.Base }

var (
	_ sandbox.StateKeeper = Manager{}
	_ sandbox.Comparer    = Manager{}

	traits = container.Traits{Manager: "kubernetes", HighLevel: true}
)

// New returns the manager of a host.
func New(gates oci.Gates) Manager { return Manager{container.Base{Gates: gates, Traits: traits}} }

// A containerSpec is a stored format.
type containerSpec struct {
	sandbox.Attachments
	Container  string
	Containers []string // all that run in the pod
	Layers     string   // identifies the content of its image
	// Dir is the kubelet's directory of the pod on this host. The destination knows it after Start.
	Dir string
	// Revisions maps each volume that the kubelet writes, relative to Dir, to the directory that has its files.
	Revisions map[string]string
	Tunables  map[string]string `json:",omitempty"` // of the pod's network
}

// Claim implements [container.Manager].
func (Manager) Claim(_ context.Context, candidates []*sandbox.Found) error {
	var shims []int
	for _, f := range candidates {
		if namespace, ok := container.ShimNamespace(f); ok && namespace == criNamespace {
			shims = append(shims, f.Supervisor)
		}
	}
	all, err := tasksOf(shims)
	for _, t := range all {
		if at := slices.IndexFunc(candidates, func(f *sandbox.Found) bool { return f.PID == t.pid }); at >= 0 {
			*candidates[at] = *t.found()
		}
	}
	return err
}

// Describe implements [sandbox.Manager].
func (Manager) Describe(ctx context.Context, f *sandbox.Found, o migrate.Options, s *sandbox.Sandbox, m *sandbox.Member) error {
	t, err := taskOf(f)
	switch {
	case err != nil:
		return err
	case o.FromPod == "":
		return sandbox.Refusef("use `migratectl move --pod "+t.pod()+" --to NODE`, or kubectl drain", "Kubernetes pod %s can migrate only through its controller", t.pod())
	case o.FromPod != t.uid():
		return sandbox.Refusef("try again", "pod %s was replaced by another one of the same name", t.pod())
	case !s.Has("net") || !s.Has("ipc"):
		return sandbox.Refusef(hintEvict, "pod %s shares a namespace with its node", t.pod())
	}
	m.Replacement = &sandbox.Replacement{From: o.FromPod, To: o.ToPod, Volumes: o.PodVolumes}
	spec, err := t.describe(ctx, s, m)
	if err != nil {
		return err
	}
	if len(o.PodVolumes) > 0 {
		m.Require(sandbox.FeatureClaims)
		m.Complete = func(ctx context.Context, _ *storage.Plan) error { return measureClaims(ctx, m) }
	}
	if o.ToPod == "" {
		m.Block(t.predictSettings(m, o))
	}
	err = sandbox.InNetwork(t.pid, func() error {
		what, err := podnet.Unsupported()
		if err == nil && what != "" {
			err = sandbox.Refusef(hintEvict, "pod %s has %s", t.pod(), what)
		} else if err == nil {
			spec.Tunables, err = podnet.Tunables()
		}
		return err
	})
	if err != nil {
		return err
	}
	all, err := containersOf(t.uid())
	if err != nil {
		return err
	}
	spec.Containers = convert.Each(all, (*task).name)
	m.Spec, err = json.Marshal(spec)
	return err
}

const hintEvict = "let Kubernetes restart the pod on another node"

// describe fills in the mounts of a member, on either host.
func (t *task) describe(ctx context.Context, s *sandbox.Sandbox, m *sandbox.Member) (spec containerSpec, err error) {
	f := t.found()
	runtime, err := container.ShimRuntime(f)
	if err != nil {
		return spec, err
	}
	m.Infra = t.config.Annotations[oci.SandboxKey]
	if _, err := traits.Describe(f, s, m, runtime); err != nil {
		return spec, err
	}
	if oci.HasHooks(t.config.Hooks) || len(t.config.Linux.Devices) > 0 {
		return spec, sandbox.Refusef(hintEvict, "container %s of pod %s has devices or OCI hooks, whose state would stay on its node", t.name(), t.pod())
	}
	m.Layers, m.Carried = append(m.Layers, m.Carried...), nil
	spec.Container = t.name()
	if spec.Dir, err = t.kubeletDir(); err != nil {
		return spec, err
	}
	if spec.Revisions, err = t.describeVolumes(m); err != nil {
		return spec, err
	}
	spec.Layers, err = t.imageLayers(ctx)
	return spec, err
}

// Check implements [sandbox.Manager].
func (k Manager) Check(_ context.Context, in *sandbox.Instance) error {
	_, spec, err := k.placeholder(in)
	if spec.Replacement != nil && spec.Replacement.To == "" { // a check has no replacement
		return nil
	}
	return err
}

// placeholder finds the container of the replacement pod that takes an instance.
func (k Manager) placeholder(in *sandbox.Instance) (*task, containerSpec, error) {
	spec, err := sandbox.SpecOf[containerSpec](in)
	if err != nil || spec.Replacement == nil || !podop.ValidUID(spec.Replacement.To) {
		return nil, spec, cmp.Or(err, errors.New("the migration names no replacement pod"))
	}
	expected, err1 := k.Placeholders(spec.Replacement.To)
	all, err2 := containersOf(spec.Replacement.To)
	if err := errors.Join(err1, err2); err != nil {
		return nil, spec, err
	}
	if slices.Sort(expected); !slices.Equal(expected, slices.Sorted(slices.Values(spec.Containers))) {
		return nil, spec, sandbox.Refusef("try again when all containers run", "the pod runs the containers %v, but its replacement expects %v", spec.Containers, expected)
	}
	at := slices.IndexFunc(all, func(t *task) bool { return t.name() == spec.Container && command.Exists(k.Dir(t.id())) })
	if at < 0 {
		return nil, spec, sandbox.Refusef("try again", "container %s of the replacement pod has ended", spec.Container)
	}
	return all[at], spec, nil
}

// Start finds the placeholder, which the kubelet has started.
func (k Manager) Start(_ context.Context, s sandbox.Start) (int, error) {
	t, spec, err := k.placeholder(s.Instance)
	if err != nil {
		return 0, err
	}
	if spec.Dir, err = t.kubeletDir(); err != nil {
		return 0, err
	}
	s.ID = t.id()
	s.Spec, err = json.Marshal(spec)
	return t.pid, cmp.Or(err, s.Save(), sandbox.InNetwork(t.pid, mustBeLinked))
}

func mustBeLinked() error {
	if linked, err := podnet.Linked(); !linked {
		return cmp.Or(err, errors.New("the tunnel between the pod and its replacement is missing"))
	}
	return nil
}

// Verify describes the placeholder like the source, and compares the two.
func (k Manager) Verify(ctx context.Context, s *sandbox.Sandbox, m *sandbox.Member) error {
	t, wanted, err := k.placeholder(m.Instance)
	if err != nil {
		return err
	}
	own := &sandbox.Member{Instance: m.Instance, Attachments: sandbox.Attachments{Replacement: m.Replacement}}
	here, err := t.describe(ctx, s, own)
	if err != nil {
		return err
	}
	if here.Layers != wanted.Layers {
		return sandbox.Refusef("give the destination the source's image; naming images by digest avoids this", "the image of container %s has other content on the destination", t.name())
	}
	for _, path := range slices.Concat(m.Layers, m.Carried) {
		if !slices.Contains(own.Layers, path) {
			return sandbox.Refusef("configure containerd alike on both nodes", "%s is not private to container %s on the destination", path, t.name())
		}
	}
	for _, v := range m.Volumes {
		if !slices.ContainsFunc(own.Volumes, func(o sandbox.Volume) bool { return o.Name == v.Name && o.Path == v.Path && o.Subpath == v.Subpath }) {
			return sandbox.Refusef("use a subPath that does not change", "container %s would mount another directory of volume %s at %s", t.name(), v.Name, v.Path)
		}
	}
	if err := cmp.Or(t.provideVolumes(m, here.Dir), t.restorePinned(m.Pinned, own.Pinned)); err != nil {
		return err
	}
	for volume, revision := range here.Revisions {
		if err := renameRevision(filepath.Join(here.Dir, volume), revision, wanted.Revisions[volume]); err != nil {
			return fmt.Errorf("preparing volume %s: %w", filepath.Base(volume), err)
		}
	}
	return sandbox.InNetwork(t.pid, func() error { return podnet.Tune(wanted.Tunables) })
}

// Finish implements [sandbox.Manager].
func (k Manager) Finish(_ context.Context, in *sandbox.Instance) error {
	spec, err := sandbox.SpecOf[containerSpec](in)
	if err != nil {
		return err
	}
	return k.OpenPod(spec.Replacement.To, spec.Dir)
}

// Remove leaves a replacement to the controller. On the source, the engine has emptied the container's init, which keeps
// the sandbox alive for forwarding. Remove freezes it, so that neither an exec probe nor a preStop hook can run.
func (Manager) Remove(ctx context.Context, in *sandbox.Instance) error {
	spec, err := sandbox.SpecOf[containerSpec](in)
	if err != nil || in.Migration != "" {
		return err
	}
	if err := fence(spec.Dir).seal(); err != nil {
		return err
	}
	all, err := tasks(func(t *task) bool { return t.id() == in.ID })
	for _, t := range all {
		group, err := t.cgroup()
		if err == nil {
			err = group.Freeze(ctx)
		}
		if procfs.UnlessGone(err) != nil {
			return err
		}
	}
	return err
}

// Suspend keeps the kubelet from restarting the source's containers. It implements [sandbox.StateKeeper], as do the following methods.
func (Manager) Suspend(_ context.Context, in *sandbox.Instance) error {
	spec, err := sandbox.SpecOf[containerSpec](in)
	if err == nil {
		err = inPod(spec.Replacement.From, mustBeLinked)
	}
	if err != nil {
		return err
	}
	return fence(spec.Dir).raise()
}

func (Manager) Continue(_ context.Context, in *sandbox.Instance) error {
	spec, err := sandbox.SpecOf[containerSpec](in)
	if err != nil || spec.Replacement.To == "" { // a check has raised no fence
		return err
	}
	return fence(spec.Dir).lift()
}

func (Manager) Capture(context.Context, *sandbox.Member) (json.RawMessage, error) { return nil, nil }
func (Manager) Install(*sandbox.Instance, json.RawMessage) error                  { return nil }
