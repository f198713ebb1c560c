package podman

import (
	"cmp"
	"context"
	"os"

	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/migrate"
)

type volume struct {
	Mountpoint      string
	Anonymous       bool
	Labels, Options map[string]string
}

// noteMounts describes the container's bind mounts and volumes.
func (s *containerSpec) noteMounts(ctx context.Context, c *inspection, member *sandbox.Member, o migrate.Options) error {
	for _, m := range c.Mounts {
		switch m.Type {
		case "bind":
			member.AddBind(m.Source, m.Destination, m.RW)
		case "volume":
			var v volume
			if err := s.decode(ctx, &v, "volume", "inspect", "--", m.Name); err != nil {
				return err
			}
			mount := sandbox.Volume{Name: m.Name, Path: m.Destination, ReadOnly: !m.RW, Subpath: m.SubPath, Labels: v.Labels, Options: v.Options, Dir: v.Mountpoint}
			mount.Temporary = v.Anonymous && c.HostConfig.AutoRemove
			if err := container.DescribeVolume(member, container.VolumeMount{Volume: mount, Driver: m.Driver}, o); err != nil {
				return err
			}
		}
	}
	return nil
}

// VolumeDir implements [sandbox.Provider].
func (Manager) VolumeDir(ctx context.Context, in *sandbox.Instance, name string) (string, error) {
	spec, err := specOf(in)
	if err != nil {
		return "", err
	}
	if found, err := spec.has(ctx, "volume", name); !found {
		return "", err
	}
	var v volume
	err = spec.decode(ctx, &v, "volume", "inspect", "--", name)
	return cmp.Or(v.Mountpoint, os.DevNull), err // a plugin's has none until it is mounted
}

// CreateVolume implements [sandbox.Provider].
func (Manager) CreateVolume(ctx context.Context, in *sandbox.Instance, v sandbox.Volume) error {
	spec, err := specOf(in)
	if err != nil {
		return err
	}
	l := &flagList{"volume", "create"}
	addMap(l, "label", v.Labels)
	for _, name := range []string{"type", "device", "o"} { // Podman derives the others from o
		if v.Options[name] != "" {
			add(l, "opt", name+"="+v.Options[name])
		}
	}
	_, err = spec.run(ctx, append(*l, "--", v.Name)...)
	return err
}
