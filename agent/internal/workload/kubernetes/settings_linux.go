package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/settings"
)

// podSpecific are the settings that differ between a pod and its replacement. The migrated processes keep their arguments
// and environment, and the controller has compared the two specs.
var podSpecific = settings.Keys(`config\.annotations`, `config\.process\.(env|args|oomScoreAdj)`, `config\.linux\.resources\.hugepageLimits`, `config\.mounts\[/dev/termination-log\]`)

var runtimeDefaults = settings.Keys(
	`config\.linux\.(maskedPaths|readonlyPaths|seccomp|rootfsPropagation)`, `config\.linux\.resources\.(devices|unified)`,
	`config\.linux\.sysctl\.net\.ipv4\.(ip_unprivileged_port_start|ping_group_range)`, `config\.process\.(rlimits|user\.additionalGids)`,
)

// Defaults implements [sandbox.Comparer].
func (Manager) Defaults() *regexp.Regexp { return runtimeDefaults }

// Settings implements [sandbox.Comparer]. They include the content of ConfigMaps and Secrets, and the storage behind claims.
func (Manager) Settings(ctx context.Context, f *sandbox.Found) (settings.Set, error) {
	all, err1 := container.Configuration(f)
	t, err2 := taskOf(f)
	if err := errors.Join(err1, err2); err != nil {
		return nil, err
	}
	all.Delete(podSpecific)
	mounts, err := t.volumeMounts()
	if err != nil {
		return nil, err
	}
	for _, v := range mounts {
		switch v.kind {
		case configMapPlugin, secretPlugin:
			var content []byte
			content, err = v.content()
			all.AddSecret("the content of "+v.Destination, content)
		case external:
			all["the storage at "+v.Destination], err = storageOf(v.Source)
		}
		if err != nil {
			return nil, fmt.Errorf("reading the volume at %s of container %s: %w", v.Destination, t.name(), err)
		}
	}
	all[settings.Version], err = t.runtimeVersion(ctx)
	return all, err
}

// content concatenates the names and data of the files of a ConfigMap or Secret, which has at most 1 MiB.
func (v volumeMount) content() (all []byte, err error) {
	root := v.Source
	if root == v.dir {
		root += "/" + revisionLink + "/"
	}
	err = filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		data, err := os.ReadFile(path)
		all = fmt.Appendf(all, "%q %q\n", strings.TrimPrefix(path, root), data)
		return err
	})
	return all, err
}

// networkFileSystems show the same files on every node that mounts them.
var networkFileSystems = []string{"nfs", "nfs4", "cifs", "smb3", "ceph", "lustre", "gpfs", "beegfs", "wekafs", "fuse", "virtiofs", "9p"}

// storageOf identifies the storage behind a path. A local directory is the same only under the same running kernel,
// whatever access mode its claim states.
func storageOf(path string) (string, error) {
	l, err := sandbox.Locate(path)
	if kind, _, _ := strings.Cut(l.FSType, "."); err != nil || slices.Contains(networkFileSystems, kind) {
		return l.FSType + " " + l.Path, err
	}
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return fmt.Sprintf("a local directory (device %d:%d, boot %.8s)", l.Major, l.Minor, boot), err
}
