package image

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/tcprepair"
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
}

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
	// Addresses begins with the address of its interface. The others remain from earlier hosts.
	Addresses []netip.Prefix `cbor:"addresses"`
	// Shared says that other hosts reach the first address directly, not through NAT.
	Shared bool `cbor:"shared,omitempty"`
	// NAT has the host's conntrack entry of each connection, with the socket's own endpoint as Local.
	NAT []Tracked `cbor:"nat,omitempty"`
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
	for _, path := range slices.Concat(w.Mounts, w.Layers, w.Carried) {
		errs = append(errs, validatePath(path))
	}
	for _, c := range w.With {
		known := func(path string) bool { return slices.Contains(w.Layers, path) || slices.Contains(w.Carried, path) }
		if w.Container() || c.PID <= 1 || c.PID >= maxID || slices.ContainsFunc(slices.Concat(c.Layers, c.Carried), func(path string) bool { return !known(path) }) {
			errs = append(errs, invalid("companion %d has an invalid PID or directory, or belongs to a container", c.PID))
		}
	}
	if n := w.Network; n != nil {
		if !w.Has("net") || len(n.Addresses) == 0 || slices.ContainsFunc(n.Addresses, func(p netip.Prefix) bool { return !p.IsValid() || !p.Addr().Is4() }) {
			errs = append(errs, invalid("the workload's network needs a namespace and IPv4 addresses"))
		}
		for i := range n.NAT {
			errs = append(errs, n.NAT[i].validate())
		}
	}
	return errors.Join(errs...)
}

// validateInit refuses PID 1 among the IDs of a tree that is not a container.
func validateInit(ids map[int]bool, container bool) error {
	if ids[1] && !container {
		return invalid("thread ID 1 belongs to the host's init process")
	}
	return nil
}

// HostView returns the image as far as it concerns the host's network. Of a workload with a network
// namespace, that is only the connections that the host translates.
func (m *Image) HostView() *Image {
	if !m.Workload.Has("net") {
		return m
	}
	view := &Image{Addresses: m.Addresses}
	if m.Workload.Network == nil {
		return view
	}
	view.Tracked = m.Workload.Network.NAT
	for _, e := range view.Tracked {
		view.Files = append(view.Files, File{Kind: FileTCP, TCP: &tcprepair.Socket{State: tcprepair.Established, Local: e.Local, Remote: e.Remote}})
	}
	return view
}
