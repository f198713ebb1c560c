package docker

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/migrate"
)

type volume struct {
	Name, Mountpoint string
	Labels, Options  map[string]string
}

// noteMounts describes the container's bind mounts and volumes. Anonymous volumes keep their generated
// names, and the mounts that --volumes-from has added become the container's own.
func (s *containerSpec) noteMounts(ctx context.Context, c *inspection, member *sandbox.Member, o migrate.Options) error {
	binds, mounts := oci.Field[[]string](s.HostConfig, "Binds"), oci.Field[[]oci.Object](s.HostConfig, "Mounts")
	for _, m := range c.Mounts {
		at := slices.IndexFunc(mounts, func(o oci.Object) bool { return filepath.Clean(oci.Field[string](o, "Target")) == m.Destination })
		switch m.Type {
		case "bind":
			member.AddBind(m.Source, m.Destination, m.RW)
		case "volume":
			var v volume
			if err := get(ctx, "/volumes/"+m.Name, &v); err != nil {
				return err
			}
			mount := sandbox.Volume{Name: m.Name, Path: m.Destination, ReadOnly: !m.RW, Labels: v.Labels, Options: v.Options, Dir: v.Mountpoint}
			named := at >= 0 && oci.Field[string](mounts[at], "Source") != "" || slices.ContainsFunc(binds, func(b string) bool { return strings.HasPrefix(b, m.Name+":") })
			mount.Temporary = !named && oci.Field[bool](s.HostConfig, "AutoRemove") && len(oci.Field[[]string](s.HostConfig, "VolumesFrom")) == 0
			if at >= 0 {
				mounts[at].Set("Source", m.Name)
				mount.Subpath = oci.Field[string](oci.Field[oci.Object](mounts[at], "VolumeOptions"), "Subpath")
			}
			if err := container.DescribeVolume(member, container.VolumeMount{Volume: mount, Driver: m.Driver}, o); err != nil {
				return err
			}
		default:
			continue
		}
		mountsHere := func(bind string) bool {
			parts := strings.Split(bind, ":")
			return len(parts) > 1 && filepath.Clean(parts[1]) == m.Destination
		}
		if at < 0 && !slices.ContainsFunc(binds, mountsHere) {
			binds = append(binds, cmp.Or(m.Name, m.Source)+":"+m.Destination+map[bool]string{false: ":ro"}[m.RW])
		}
	}
	s.HostConfig.Set("Binds", binds)
	s.HostConfig.Set("Mounts", mounts)
	delete(s.HostConfig, "VolumesFrom")
	return nil
}

// unnameVolumes takes the names from the temporary volumes again.
func (s *containerSpec) unnameVolumes() {
	binds, mounts := oci.Field[[]string](s.HostConfig, "Binds"), oci.Field[[]oci.Object](s.HostConfig, "Mounts")
	for _, v := range s.Volumes {
		if !v.Temporary {
			continue
		}
		binds = slices.DeleteFunc(binds, func(b string) bool { return strings.HasPrefix(b, v.Name+":") }) // Config.Volumes has it
		for _, m := range mounts {
			if oci.Field[string](m, "Source") == v.Name {
				delete(m, "Source")
			}
		}
	}
	s.HostConfig.Set("Binds", binds)
	s.HostConfig.Set("Mounts", mounts)
}

// VolumeDir implements [sandbox.Provider].
func (Manager) VolumeDir(ctx context.Context, _ *sandbox.Instance, name string) (string, error) {
	var v volume
	found, err := find(ctx, "/volumes/"+url.PathEscape(name), &v)
	if found && v.Mountpoint == "" { // a plugin's, which is not mounted
		return os.DevNull, nil
	}
	return v.Mountpoint, err
}

// CreateVolume implements [sandbox.Provider].
func (Manager) CreateVolume(ctx context.Context, _ *sandbox.Instance, v sandbox.Volume) error {
	return call(ctx, http.MethodPost, "/volumes/create", map[string]any{"Name": v.Name, "Labels": v.Labels, "DriverOpts": v.Options}, nil)
}
