package mirror

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/datadir"
)

// Layers are directories that a manager creates anew for each start of a workload: a container's
// writable layer, a tmpfs, a unit's private directories. A layer ends at mount points and at other roots.
type Layers struct {
	Roots []string
	// Upper has the upper directory of each root that is an overlay. Only the Sender uses it.
	Upper map[string]string
	// Only has the names to copy of each root that is a directory of the host. Its other entries and its metadata are left alone.
	Only map[string][]string

	carried, mounts []string
}

// NewLayers describes layers in the caller's mount namespace. It leaves out
// those in a carried directory, which are copied as part of that.
func NewLayers(roots, carried []string) (Layers, error) {
	l := Layers{carried: carried}
	for _, root := range roots {
		if datadir.Enclosing(carried, root) == "" && !slices.Contains(l.Roots, root) {
			l.Roots = append(l.Roots, root)
		}
	}
	mounts, err := procfs.Mounts()
	if err != nil {
		return l, fmt.Errorf("listing the workload's mounts: %w", err)
	}
	for _, m := range mounts {
		l.mounts = append(l.mounts, m.Mountpoint)
	}
	return l, nil
}

// Contains reports a path in one of the layers.
func (l *Layers) Contains(path string) bool { return l.rootOf(path) != "" }

// rootOf returns the layer that a path is in, or "".
func (l *Layers) rootOf(path string) (root string) {
	for _, dir := range l.Roots {
		if len(dir) > len(root) && datadir.Contains(dir, path) {
			root = dir
		}
	}
	nearer := func(dir string) bool { return len(dir) > len(root) && datadir.Contains(dir, path) }
	if root == "" || slices.ContainsFunc(l.mounts, nearer) || slices.ContainsFunc(l.carried, nearer) {
		return ""
	}
	return root
}

// isRoot reports a directory that is copied by itself.
func (l *Layers) isRoot(path string) bool {
	return slices.Contains(l.Roots, path) || slices.Contains(l.carried, path)
}

// join appends a name to the path of a directory, which may be "/".
func join(dir, name string) string { return strings.TrimSuffix(dir, "/") + "/" + name }

func setOf(names []string) map[string]bool {
	set := make(map[string]bool, len(names))
	for _, name := range names {
		set[name] = true
	}
	return set
}

// components splits the part of a path that lies below a root.
func components(root, path string) []string {
	return strings.FieldsFunc(path[len(root):], func(r rune) bool { return r == '/' })
}
