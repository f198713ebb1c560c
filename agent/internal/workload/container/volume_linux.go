package container

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/migrate"
)

// A VolumeMount is a mount of a named volume, as a manager reports it.
type VolumeMount struct {
	sandbox.Volume
	Driver string
}

// DescribeVolume adds a volume to a member. One that only names a directory of the host is also a bind mount.
func DescribeVolume(m *sandbox.Member, v VolumeMount, o migrate.Options) (err error) {
	v.Path, v.Subpath = filepath.Clean(v.Path), strings.Trim(filepath.Clean("/"+v.Subpath), "/")
	device := v.Options["device"]
	switch v.External = v.Driver != "local" || device != ""; {
	case v.Driver != "local":
		v.Labels, v.Options = nil, nil
	case v.Options["type"] == "tmpfs":
		m.Block(m.DegradeAs(o, migrate.CodeLost, "mount it with --tmpfs instead", "volume %s of container %s is a tmpfs, whose content would be lost", v.Name, m.Name))
	case slices.ContainsFunc(strings.Split(v.Options["o"], ","), func(o string) bool { return o == "bind" || o == "rbind" }):
		m.AddBind(filepath.Join(device, v.Subpath), v.Path, !v.ReadOnly)
	}
	m.Volumes = append(m.Volumes, v.Volume)
	return err
}

// A ListedVolume is a volume as Docker and Podman list it.
type ListedVolume struct {
	Name, Driver, Mountpoint string
	Labels, Options          map[string]string
}

// DescribeUnmounted adds volumes to a member that stands for the stopped services of a project.
func DescribeUnmounted(m *sandbox.Member, all []ListedVolume) (err error) {
	for _, v := range all {
		if v.Options["device"] == "" { // only a mount says whether the project writes to such a directory
			mount := VolumeMount{sandbox.Volume{Name: v.Name, Labels: v.Labels, Options: v.Options, Dir: v.Mountpoint}, v.Driver}
			err = errors.Join(err, DescribeVolume(m, mount, migrate.Options{AllowDegraded: true}))
		}
	}
	return err
}

// CheckVolumes returns the volumes that this host lacks and a start may create.
func CheckVolumes(ctx context.Context, manager string, p sandbox.Provider, in *sandbox.Instance, wanted []sandbox.Volume) (missing []sandbox.Volume, err error) {
	for _, v := range wanted {
		if !sandbox.ValidName(v.Name) {
			return nil, sandbox.Refusef("rename it", "%q is not a valid name for a volume", v.Name)
		}
		switch dir, err := p.VolumeDir(ctx, in, v.Name); {
		case err != nil:
			return nil, err
		case dir != "" && !v.Temporary:
		case v.External && v.Options["device"] == "":
			return nil, sandbox.Refusef(fmt.Sprintf("create it there with %s volume create, and give it its content", manager),
				"volume %s does not exist on the destination, and is not copied because it is not local, or read-only and large", v.Name)
		default:
			missing = append(missing, v)
		}
	}
	return missing, nil
}

var isGenerated = regexp.MustCompile(`^[0-9a-f]{64}$`).MatchString

// SourceOf returns what the settings have as the source of a mount: a path, or the name of a volume. autoRemove is that of its container.
func SourceOf(volume, path string, autoRemove bool) string {
	if autoRemove && isGenerated(volume) {
		return "an anonymous volume"
	}
	return cmp.Or(volume, path)
}

// HasTemporary reports whether a container's anonymous volumes are to be removed with it.
func HasTemporary(all []sandbox.Volume) bool {
	return slices.ContainsFunc(all, func(v sandbox.Volume) bool { return v.Temporary })
}
