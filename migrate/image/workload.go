package image

import (
	"errors"
	"net/netip"
	"path/filepath"
	"slices"
)

// FileInherited is a file that a workload's manager provides. Path is one of [StreamNames] or of Workload.Provided.
// For a stream of a companion, Of is that companion's PID.
const FileInherited FileKind = "inherited"

// StreamNames names the standard streams by descriptor number.
var StreamNames = []string{"stdin", "stdout", "stderr"}

// A Workload describes the container or systemd unit that a tree is. Paths are as the tree sees them.
// Only an inventory has Spec, Mounts and Outline.
type Workload struct {
	Manager string `cbor:"manager"`
	Name    string `cbor:"name"`
	// Spec is the configuration from which the destination's manager starts it. Its format depends on the manager.
	Spec []byte `cbor:"spec,omitempty"`
	// Namespaces are those that it does not share with the host, as named in /proc/PID/ns.
	Namespaces []string `cbor:"namespaces,omitempty"`
	// Mounts are the mount points of a container.
	Mounts []string `cbor:"mounts,omitempty"`
	// Layers are the directories that each start creates anew, such as a writable layer or a small tmpfs.
	Layers []string `cbor:"layers,omitempty"`
	// Outline is their content without regular files.
	Outline []byte `cbor:"outline,omitempty"`
	// Carried are volumes and large tmpfs mounts, which are copied like directories that the user names.
	Carried []string `cbor:"carried,omitempty"`
	// Network is nil unless it has a network namespace with an address.
	Network *WorkloadNetwork `cbor:"network,omitempty"`
	// Provided names the Unix sockets and FIFOs that the manager opens for it, as a socket unit does.
	Provided []string `cbor:"provided,omitempty"`
	// State is what the managers keep outside the processes. Its format depends on them.
	State []byte `cbor:"state,omitempty"`
	// With are the companions of a unit. Layers and Carried above include theirs.
	With []Companion `cbor:"with,omitempty"`
	// Requires names features of Spec that a destination must not ignore.
	Requires []string `cbor:"requires,omitempty"`
	// Console is the device number of the terminal that a container's manager provides; 0 if there is none.
	Console int `cbor:"console,omitempty"`
	// Borrowed are mounts whose content is copied through another path, as a layer of this container or of another in its group.
	Borrowed []string `cbor:"borrowed,omitempty"`
	// Volumes are copied whole and in place. Each is among the Layers, at a path that only the engine sees.
	Volumes []Volume `cbor:"volumes,omitempty"`
	// Group has the encoded inventories of the other containers that migrate in the same freeze; see [Image.Members].
	Group [][]byte `cbor:"group,omitempty"`
}

// A Volume is a directory that several containers share, or that a container does not mount whole, once and for writing.
type Volume struct {
	Name string `cbor:"name"`
	// Digest identifies the content of a volume that no container writes to.
	Digest string `cbor:"digest,omitempty"`
	// Subpaths must exist before the containers start. Covered are the files on which they have other mounts. Both are relative.
	Subpaths []string `cbor:"subpaths,omitempty"`
	Covered  []string `cbor:"covered,omitempty"`
}

// VolumePath returns where the engine sees a [Volume]. A container's root may have no room for a mount
// point, whereas this directory exists on every host, and the engine does not use it otherwise.
func VolumePath(name string) string { return filepath.Join("/sys/bus", name) }

// A Companion is a further root of a unit's migration, with a cgroup and namespaces of its own: the main process
// of another unit, or a plain process. Only PID is set for the latter. The other fields are as in [Workload].
type Companion struct {
	PID        int      `cbor:"pid"`
	Manager    string   `cbor:"manager,omitempty"`
	Name       string   `cbor:"name,omitempty"`
	Spec       []byte   `cbor:"spec,omitempty"`
	Namespaces []string `cbor:"namespaces,omitempty"`
	Layers     []string `cbor:"layers,omitempty"`
	Carried    []string `cbor:"carried,omitempty"`
}

// A WorkloadNetwork describes a container's network namespace.
type WorkloadNetwork struct {
	// Addresses are those of its interfaces. Release 5088287 also leaves earlier ones, with a single-address prefix, on the loopback device.
	Addresses []netip.Prefix `cbor:"addresses"`
	// Shared says that other hosts reach the first address directly, not through NAT. Direct lists further such addresses.
	Shared bool         `cbor:"shared,omitempty"`
	Direct []netip.Addr `cbor:"direct,omitempty" json:",omitempty"`
	// NAT has the host's conntrack entry of each connection, with the socket's own endpoint as Local.
	NAT []Tracked `cbor:"nat,omitempty"`
	// Former are earlier addresses of the containers in its group, which its programs may have cached.
	Former []FormerAddress `cbor:"former,omitempty" json:",omitempty"`
}

// A FormerAddress still leads to the container that has the Current one.
type FormerAddress struct {
	Former  netip.Addr `cbor:"former"`
	Current netip.Addr `cbor:"current"`
}

// Has reports whether an address is one of the container's. n may be nil.
func (n *WorkloadNetwork) Has(a netip.Addr) bool {
	return n != nil && slices.ContainsFunc(n.Addresses, func(p netip.Prefix) bool { return p.Addr() == a })
}

// IsDirect reports an address that other hosts reach without NAT. It migrates with the container.
func (n *WorkloadNetwork) IsDirect(a netip.Addr) bool {
	return n.Shared && a == n.Addresses[0].Addr() || slices.Contains(n.Direct, a)
}

// Has reports whether the workload has a namespace of its own. w may be nil.
func (w *Workload) Has(namespace string) bool {
	return w != nil && slices.Contains(w.Namespaces, namespace)
}

// Container reports whether the root of the tree is PID 1 of a namespace. w may be nil.
func (w *Workload) Container() bool { return w.Has("pid") }

// Unit reports a workload that is not a container. w may be nil.
func (w *Workload) Unit() bool { return w != nil && !w.Container() }

func (w *Workload) validate() error {
	if w == nil {
		return nil
	}
	var errs []error
	if w.Manager == "" || w.Name == "" || slices.ContainsFunc(w.Namespaces, func(n string) bool { return !slices.Contains(Namespaces, n) }) {
		errs = append(errs, invalid("the workload lacks a manager or a name, or has an unknown namespace"))
	}
	for _, path := range slices.Concat(w.Mounts, w.Layers, w.Carried, w.Borrowed) {
		errs = append(errs, validatePath(path))
	}
	for _, v := range w.Volumes {
		if slices.ContainsFunc(slices.Concat([]string{v.Name}, v.Subpaths, v.Covered), func(path string) bool { return !filepath.IsLocal(path) }) {
			errs = append(errs, invalid("volume %q has a path outside itself", v.Name))
		}
	}
	for _, c := range w.With {
		known := func(path string) bool { return slices.Contains(w.Layers, path) || slices.Contains(w.Carried, path) }
		if w.Container() || c.PID <= 1 || c.PID >= maxID || slices.ContainsFunc(slices.Concat(c.Layers, c.Carried), func(path string) bool { return !known(path) }) {
			errs = append(errs, invalid("companion %d has an invalid PID or directory, or belongs to a container", c.PID))
		}
	}
	if n := w.Network; n != nil {
		if !w.Has("net") || len(n.Addresses) == 0 || slices.ContainsFunc(n.Addresses, func(p netip.Prefix) bool { return !p.IsValid() || p.Addr().Is4In6() }) {
			errs = append(errs, invalid("the workload's network needs a namespace and valid addresses"))
		}
		if slices.ContainsFunc(n.Former, func(f FormerAddress) bool { return !f.Former.IsValid() || f.Former.BitLen() != f.Current.BitLen() }) {
			errs = append(errs, invalid("the workload's network has an invalid former address"))
		}
		for i := range n.NAT {
			errs = append(errs, n.NAT[i].validate())
		}
	}
	_, err := w.others()
	return errors.Join(append(errs, err)...)
}

// validateInit refuses PID 1 among the IDs of a tree that is not a container.
func validateInit(ids map[int]bool, container bool) error {
	if ids[1] && !container {
		return invalid("thread ID 1 belongs to the host's init process")
	}
	return nil
}
