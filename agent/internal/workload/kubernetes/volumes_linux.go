package kubernetes

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
	"github.com/pagurus-project/pagurus/migrate"
)

// The kubelet keeps a pod's volumes in volumes/PLUGIN/NAME, and binds each subPath to volume-subpaths/NAME/CONTAINER/INDEX.
const (
	emptyDirPlugin    = "kubernetes.io~empty-dir"
	configMapPlugin   = "kubernetes.io~configmap"
	secretPlugin      = "kubernetes.io~secret"
	projectedPlugin   = "kubernetes.io~projected"
	downwardAPIPlugin = "kubernetes.io~downward-api"

	imageVolume = "image"    // a VOLUME of the image, which containerd creates for each container
	copiedClaim = "claim"    // a persistent volume that is copied
	external    = "external" // any other claim or mount, which must lead to the same storage on both nodes
)

// A volumeMount is a bind mount of a container, other than the files that each pod gets anew.
type volumeMount struct {
	specs.Mount
	kind string // a plugin, imageVolume, copiedClaim or external
	// name and dir are those of the whole volume, if the kind is a plugin or copiedClaim.
	name, dir string
}

func (t *task) volumeMounts(claims []persistentVolume) (all []volumeMount, err error) {
	podDir, err := t.kubeletDir()
	if err != nil {
		return nil, err
	}
	for _, m := range t.config.Mounts {
		m.Destination = filepath.Join("/", m.Destination)
		rest, inPod := strings.CutPrefix(m.Source, podDir+"/")
		v, parts := volumeMount{Mount: m, kind: external}, strings.Split(rest, "/")
		switch {
		case !oci.IsBind(m), strings.Contains(m.Source, "/sandboxes/"+t.config.Annotations[oci.SandboxKey]+"/"):
			continue
		case inPod && (rest == hostsFile || parts[0] == "containers"): // the latter is the termination log
			continue
		case strings.Contains(m.Source, "/containers/"+t.id()+"/volumes/"):
			v.kind = imageVolume
		case inPod && len(parts) > 2:
			for _, plugin := range []string{emptyDirPlugin, configMapPlugin, secretPlugin, projectedPlugin, downwardAPIPlugin} {
				if parts[0] == "volumes" && parts[1] == plugin {
					v.kind, v.dir = plugin, m.Source
				} else if dir := filepath.Join(podDir, "volumes", plugin, parts[1]); parts[0] == "volume-subpaths" && command.Exists(dir) {
					v.kind, v.dir = plugin, dir
				}
			}
		}
		if v.name = filepath.Base(v.dir); v.kind == external && len(claims) > 0 {
			l, err := sandbox.Locate(m.Source)
			if err != nil {
				return nil, err
			}
			if at := slices.IndexFunc(claims, func(c persistentVolume) bool { return c.Contains(l) }); at >= 0 {
				v.kind, v.name, v.dir = copiedClaim, claims[at].name, claims[at].dir
			}
		}
		all = append(all, v)
	}
	return all, nil
}

// describeVolumes adds the volumes that are copied to a member, and returns containerSpec.Revisions.
func (t *task) describeVolumes(m *sandbox.Member) (map[string]string, error) {
	claims, err := t.claims(m.Replacement)
	if err != nil {
		return nil, err
	}
	for _, c := range claims { // it may be that only an init container mounts one
		m.Volumes = append(m.Volumes, sandbox.Volume{Name: c.name, Dir: c.dir})
	}
	all, err := t.volumeMounts(claims)
	if err != nil {
		return nil, err
	}
	revisions := make(map[string]string)
	for _, v := range all {
		switch name := v.name; v.kind {
		case external:
			m.Claims = append(m.Claims, storage.Claim{Source: v.Source, Container: t.name(), Path: v.Destination})
		case imageVolume:
			var path string
			path, err = t.resolve(v.Destination)
			m.Layers = append(m.Layers, path)
		case emptyDirPlugin, copiedClaim:
			path, err1 := t.resolve(v.Destination)
			subpath, err2 := v.subpath()
			m.Volumes, err = append(m.Volumes, sandbox.Volume{Name: name, Path: path, Subpath: subpath, Dir: v.dir}), errors.Join(err1, err2)
		default:
			place := storage.Managed{Name: "volume " + name, Class: migrate.DataStays, Reason: "the kubelet writes it for each pod"}
			m.Generated = append(m.Generated, place)
			revisions[filepath.Join("volumes", v.kind, name)], err = os.Readlink(filepath.Join(v.dir, revisionLink))
			err = cmp.Or(err, v.pin(m))
		}
		if err != nil {
			return nil, fmt.Errorf("inspecting the volume at %s of container %s: %w", v.Destination, t.name(), err)
		}
	}
	return revisions, nil
}

// provideVolumes finds the replacement's directory for each volume that is copied.
func (t *task) provideVolumes(m *sandbox.Member, podDir string) error {
	claims, err := t.claims(m.Replacement)
	if err != nil || len(m.InPlace) == 0 {
		return err
	}
	m.Dirs = make(map[string]string)
	for _, c := range claims {
		m.Dirs[c.name] = c.dir
	}
	for _, v := range m.InPlace {
		if m.Dirs[v.Name] = cmp.Or(m.Dirs[v.Name], filepath.Join(podDir, "volumes", emptyDirPlugin, v.Name)); !sandbox.ValidName(v.Name) || !command.Exists(m.Dirs[v.Name]) {
			return fmt.Errorf("the replacement pod has no volume %q", v.Name)
		}
	}
	return checkRoom(claims, m.Needs)
}

func (v volumeMount) subpath() (string, error) {
	whole, err1 := sandbox.Locate(v.dir)
	part, err2 := sandbox.Locate(v.Source)
	if err := errors.Join(err1, err2); err != nil || whole.Path == part.Path {
		return "", err
	}
	subpath, err := filepath.Rel(whole.Path, part.Path)
	if err == nil && !filepath.IsLocal(subpath) {
		err = errors.New("its subPath is no longer in the volume")
	}
	return subpath, err
}

// revisionLink leads to the directory with the current files of a volume that the kubelet writes.
const revisionLink = "..data"

var isRevision = regexp.MustCompile(`^\.\.[0-9_.]+$`).MatchString

// renameRevision gives that directory the name that it has on the source, so that open files and watches keep their
// paths. The kubelet finds it through the link.
func renameRevision(volume, from, to string) error {
	if from == to {
		return nil
	} else if !isRevision(to) {
		return fmt.Errorf("the source has its files in the unexpected directory %q", to)
	}
	link := filepath.Join(volume, "..pagurus")
	if err := os.Symlink(to, link); err != nil {
		return err
	}
	if err := os.Rename(filepath.Join(volume, from), filepath.Join(volume, to)); err != nil {
		return err
	}
	return os.Rename(link, filepath.Join(volume, revisionLink))
}

// MountSource returns the host's path of a mount of a pod's container.
func MountSource(uid, container, path string) (string, error) {
	all, err := containersOf(uid)
	for _, t := range all {
		for _, m := range t.config.Mounts {
			if t.name() == container && filepath.Join("/", m.Destination) == path {
				return m.Source, nil
			}
		}
	}
	return "", cmp.Or(err, fmt.Errorf("container %s of the replacement pod has no mount at %s", container, path))
}
