package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/network/podnet"
	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/settings"
	"github.com/pagurus-project/pagurus/migrate"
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
func (Manager) Settings(ctx context.Context, f *sandbox.Found, m *sandbox.Member) (settings.Set, error) {
	all, err1 := container.Configuration(f)
	t, err2 := taskOf(f)
	if err := errors.Join(err1, err2); err != nil {
		return nil, err
	}
	all.Delete(podSpecific)
	claims, err := t.claims(m.Replacement)
	if err != nil {
		return nil, err
	}
	mounts, err := t.volumeMounts(claims)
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
	return all, errors.Join(err, t.addHosts(all, true), t.addDevFiles(all))
}

// standardEntries are the settings of addHosts and addDevFiles that every container has.
var standardEntries = regexp.MustCompile(`^the (file /dev/(console|fd|full|null|ptmx|random|std(in|out|err)|tty|urandom|zero)|line \S+( localhost| ip6-\S+)+ of /etc/hosts)$`)

// predictSettings is for a check, which has no replacement to compare with. It finds what a program has added to /etc/hosts and /dev.
func (t *task) predictSettings(m *sandbox.Member, o migrate.Options) error {
	added := make(settings.Set)
	err := errors.Join(t.addHosts(added, false), t.addDevFiles(added))
	added.Delete(standardEntries)
	for _, path := range m.Mounts {
		for ; path != "/"; path = filepath.Dir(path) {
			delete(added, "the file "+path)
		}
	}
	if err != nil || len(added) == 0 {
		return err
	}
	return m.Degrade(o, "remove them", "container %s has entries that a replacement would lack: %s", m.Name, migrate.Clip(strings.Join(slices.Sorted(maps.Keys(added)), "; "), 500))
}

// addHosts adds the entries of /etc/hosts but the pod's own. An entry point may have added some.
func (t *task) addHosts(all settings.Set, withAliases bool) error {
	var own []netip.Addr
	err := sandbox.InNetwork(t.pid, func() (err error) { own, err = podnet.Addresses(); return err })
	if err != nil {
		return err
	}
	file, err := t.open("/etc/hosts", unix.O_RDONLY|unix.O_NONBLOCK)
	if err != nil {
		return err
	}
	defer file.Close()
	text, err := io.ReadAll(io.LimitReader(file, 64<<10))
	for line := range strings.Lines(string(text)) {
		if !withAliases && strings.HasPrefix(line, "# Entries added by HostAliases") {
			break
		}
		words := append(strings.Fields(line), "")
		if address, invalid := netip.ParseAddr(words[0]); invalid == nil && !slices.Contains(own, address) {
			all["the line "+strings.Join(words, " ")+"of /etc/hosts"] = "present"
		}
	}
	return err
}

// addDevFiles adds the files and links that a program has created in /dev, which is not copied.
func (t *task) addDevFiles(all settings.Set) error {
	dir, err := t.open("/dev", unix.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer dir.Close()
	entries, err := dir.ReadDir(0)
	for _, e := range entries {
		if e.Type() != fs.ModeSocket && e.Name() != "core" { // the engine binds a socket again, and the link depends on the kernel
			all["the file /dev/"+e.Name()] = "present"
		}
	}
	return err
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
	return fmt.Sprintf("a local directory (%s on device %d:%d, boot %.8s)", l.Path, l.Major, l.Minor, boot), err
}
