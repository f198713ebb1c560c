package sandbox

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/migrate"
)

// Attachments are the parts of a container's Spec that have the same form for all managers. They are a stored format.
type Attachments struct {
	Volumes  []Volume
	Binds    []Bind     // that the destination must have
	Networks []Endpoint `json:",omitempty"`
	// Joins names the containers whose namespaces it shares. They start before it, and are removed after it.
	Joins []string `json:",omitempty"`
	// Runtime is the OCI runtime's program. It is empty for runc.
	Runtime string `json:",omitempty"`
	// Replacement is nil unless the container belongs to a Kubernetes pod.
	Replacement *Replacement `json:",omitempty"`
}

// A Bind is a path of the host that is mounted in a container.
type Bind struct {
	Source, Path string
	Writable     bool
	Filled       bool // a directory whose content the destination must provide
}

// A Replacement has the UIDs of a Kubernetes pod and of the pod that it migrates into. To is empty in a check.
type Replacement struct {
	From, To string
	Volumes  []migrate.PodVolume `json:",omitempty"`
}

// A Volume is one mount of a named directory that the manager provides.
type Volume struct {
	Name string `json:"name"`
	Path string `json:"path"` // in the container; empty if only a stopped container of its project or pod mounts it
	// External says that its content is not copied: it is not local, or read-only and large.
	External bool   `json:"external,omitempty"`
	ReadOnly bool   `json:"read_only,omitempty"`
	Subpath  string `json:"subpath,omitempty"`
	// Temporary marks an anonymous volume that is removed with its container (--rm). The destination's gets a new name, to stay so.
	Temporary bool `json:"temporary,omitempty"`
	// Labels and Options are its definition for the local driver.
	Labels  map[string]string `json:"labels,omitempty"`
	Options map[string]string `json:"options,omitempty"`

	Dir string `json:"-"` // on the source
}

// A Network is a manager's named network.
type Network struct {
	Name, Driver string
	Internal     bool `json:",omitempty"`
	Predefined   bool `json:",omitempty"` // every host has it, and it has no name service
	Subnets      []netip.Prefix
	Gateways     []netip.Addr    `json:",omitempty"`
	Definition   json.RawMessage `json:",omitempty"` // in the manager's format
}

// Contains reports an address in one of its subnets.
func (n *Network) Contains(a netip.Addr) bool {
	return slices.ContainsFunc(n.Subnets, func(p netip.Prefix) bool { return p.Contains(a) })
}

// An Endpoint connects a container to a network. The network has no name if the source is of release 5088287.
type Endpoint struct {
	Network   Network
	Aliases   []string     `json:",omitempty"`
	Addresses []netip.Addr // IPv4 first
	Pinned    bool         `json:",omitempty"` // the user has chosen the addresses
	Direct    bool         `json:",omitempty"` // other hosts reach them without NAT
	MAC       string       `json:",omitempty"` // empty unless it is to be kept
	// Options are further settings, in the manager's format.
	Options json.RawMessage `json:",omitempty"`

	Assign []netip.Addr `json:"-"` // the addresses that the destination must assign; nil if any will do
}

// A Provider is a Manager with named volumes and networks. The Instance only selects the manager's store.
type Provider interface {
	// VolumeDir returns a volume's directory on the host, or "" if there is no such volume.
	VolumeDir(ctx context.Context, in *Instance, name string) (string, error)
	CreateVolume(ctx context.Context, in *Instance, v Volume) error
	// Network returns nil if there is no such network.
	Network(ctx context.Context, in *Instance, name string) (*Network, error)
	// CreateNetwork creates a network from its Definition. Unless sameSubnets is set, the manager chooses others.
	CreateNetwork(ctx context.Context, in *Instance, n Network, sameSubnets bool) error
	// RemoveNetwork leaves a network that is missing or in use.
	RemoveNetwork(ctx context.Context, in *Instance, name string)
	// Addresses returns those of a running container by network, IPv4 first.
	Addresses(ctx context.Context, in *Instance) (map[string][]netip.Addr, error)
}

// comparedKey is the field of a Spec in an inventory that has Member.Settings. The journal does without it.
const comparedKey = "Compared"

// plannedKey is the same for Member.Planned.
const plannedKey = "Planned"

// Attach writes the member's Attachments into its Spec.
func (m *Member) Attach() (err error) {
	m.Spec, err = withFields(m.Spec, m.Attachments)
	return err
}

// withFields adds the fields of a struct or map to a JSON object.
func withFields(object json.RawMessage, fields any) (json.RawMessage, error) {
	var all, more map[string]json.RawMessage
	encoded, err := json.Marshal(fields)
	if err == nil {
		err = json.Unmarshal(encoded, &more)
	}
	if err == nil {
		err = json.Unmarshal(object, &all)
	}
	if err != nil {
		return nil, fmt.Errorf("encoding a container's configuration: %w", err)
	}
	maps.Copy(all, more)
	return json.Marshal(all)
}

// Detach reads a container's Attachments and Settings from its Spec.
func (m *Member) Detach() (err error) {
	if m.Attachments, err = SpecOf[Attachments](m.Instance); err != nil {
		return err
	}
	return m.takeField(comparedKey, &m.Settings)
}

// DetachPlanned reads Planned from the Spec.
func (m *Member) DetachPlanned() error { return m.takeField(plannedKey, &m.Planned) }

func (m *Member) takeField(key string, into any) error {
	spec, err := SpecOf[map[string]json.RawMessage](m.Instance)
	if err != nil || spec[key] == nil {
		return err
	}
	if err := json.Unmarshal(spec[key], into); err != nil {
		return fmt.Errorf("decoding the configuration of %s: %w", m.Name, err)
	}
	delete(spec, key)
	m.Spec, err = json.Marshal(spec)
	return err
}
