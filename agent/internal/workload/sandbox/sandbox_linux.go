// Package sandbox defines a workload, and the interfaces of the programs that manage one.
//
// A [Sandbox] owns the namespaces that its members share, and their network. A [Member] is a container or unit
// with its own mounts, cgroup and manager. Only units can be several members of one sandbox: each container of a group is a sandbox.
// The types are plain data, for one goroutine at a time.
package sandbox

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/settings"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// A Sandbox is a set of members that migrate in one freeze and one commit.
type Sandbox struct {
	Namespaces []string               // that it does not share with the host, as named in /proc/PID/ns
	Network    *image.WorkloadNetwork // nil unless it has a network namespace with an address
	Members    []*Member
	// Plain are the roots of further process trees that migrate with the members, and have no manager.
	Plain []int
}

// A Member is one container or unit. Paths are as it sees them, except for Upper.
type Member struct {
	*Instance
	Mounts, Layers, Carried []string // as in image.Workload
	PID                     int      // of its main process on the source; unknown on the destination for the first member
	// Namespaces are as in Sandbox. Only units can differ from their sandbox.
	Namespaces []string

	// Only a container has the following fields.
	Attachments
	Borrowed, Requires []string          // as in image.Workload
	Console            int               // likewise
	InPlace            []image.Volume    // its Volumes
	Settings           settings.Set      // that must be equal on both hosts
	Dirs               map[string]string // of InPlace, by name; on the destination only for a Kubernetes pod
	// Infra is the ID of the container that holds its pod's namespaces, and is not migrated. Describe and Verify set it.
	Infra string

	// The source's manager sets the following fields.
	Upper      string               // the upper directory of its root file system
	Streams    [][2]uint64          // device and inode numbers of the manager's standard streams
	Provided   map[[2]uint64]string // its other files, with their names as in image.Workload
	State      json.RawMessage      // as from [StateKeeper.Capture]; nil if that need not be called
	Reconnects []string             // as in source.Managed
	Warnings   []migrate.Finding
	Refusals   []error // that have not ended its description
	// Review returns further warnings once the inventory is known. It may be nil.
	Review func(inventory *image.Image, service []netip.Prefix) []migrate.Finding

	// These describe it for the storage plan, on the source.
	Reach      *storage.Unit // nil for a container
	Mounted    []storage.Bind
	Claims     []storage.Claim
	Generated  []storage.Managed // mounts that the destination's manager writes anew
	Neighbours map[string]string // as in storage.Request
	Tenants    map[string]string // likewise
	Cgroup     string            // its directory
	// Complete finishes the description once the plan is known. It may be nil.
	Complete func(context.Context, *storage.Plan) error

	Planned

	Placeholder int      // on the destination, once it is started
	Disposable  []string // the destination's files that the member's may replace
}

// Planned is what the storage plan adds to a Spec in an inventory. The journal does without it.
type Planned struct {
	Storage  []byte `json:",omitempty"` // the encoded plan, with the first member of a workload
	HostDirs []Bind `json:",omitempty"` // the host's directories among Carried
	// Needs has the sizes of a pod's persistent volumes by name, with its first container.
	Needs map[string]Usage `json:",omitempty"`
	// Pinned has the content of the single files that a pod's container mounts from a ConfigMap or Secret, by path.
	Pinned map[string][]byte `json:",omitempty"`
}

// A Usage is an amount of space in a file system.
type Usage struct{ Bytes, Inodes uint64 }

// AddBind notes a bind mount.
func (m *Member) AddBind(source, path string, writable bool) {
	m.Mounted = append(m.Mounted, storage.Bind{Source: filepath.Clean(source), Path: filepath.Clean(path), Writable: writable})
}

// HostPath returns where the host has a path that the member sees, or "" if that is in none of a container's bind mounts.
func (m *Member) HostPath(path string) string {
	if m.Reach != nil {
		return m.Reach.HostPath(path)
	}
	for _, b := range m.Mounted {
		if Below(b.Path, path) && !slices.ContainsFunc(m.Mounts, func(inner string) bool { return len(inner) > len(b.Path) && Below(inner, path) }) {
			return filepath.Join(b.Source, path[len(b.Path):])
		}
	}
	return ""
}

// An Instance identifies a member on one host. It is a stored format, in the agent's journal.
type Instance struct {
	Manager string          `json:"manager"`
	Name    string          `json:"name"`
	ID      string          `json:"id,omitempty"` // the manager's, once it is known
	Spec    json.RawMessage `json:"spec"`         // the manager's configuration
	// Migration is set on the destination. Remove then touches only what that migration created.
	Migration string `json:"migration,omitempty"`
	// Created are the volumes, or a unit's directories, that did not exist before.
	Created []Volume `json:"created,omitempty"`
	// Started are the other units that are active only for the migration's sake.
	Started []string `json:"started,omitempty"`
}

// Main returns the member whose process names the migration.
func (s *Sandbox) Main() *Member { return s.Members[0] }

// Has reports whether the sandbox has a namespace of its own.
func (s *Sandbox) Has(namespace string) bool { return slices.Contains(s.Namespaces, namespace) }

// Encode returns the form in which a sandbox travels in an image. Only a unit can have further members.
func (s *Sandbox) Encode() (image.Workload, error) {
	m := s.Main()
	w := image.Workload{
		Manager: m.Manager, Name: m.Name, Spec: m.Spec, Namespaces: s.Namespaces, Network: s.Network, Mounts: m.Mounts, Layers: m.Layers, Carried: m.Carried,
		Borrowed: m.Borrowed, Requires: m.Requires, Console: m.Console, Volumes: m.InPlace,
	}
	for _, v := range m.InPlace {
		w.Layers = append(slices.Clip(w.Layers), image.VolumePath(v.Name))
	}
	var err error
	if m.Settings != nil {
		if w.Spec, err = withFields(w.Spec, map[string]any{comparedKey: m.Settings}); err != nil {
			return w, err
		}
	}
	if !reflect.ValueOf(m.Planned).IsZero() {
		if w.Spec, err = withFields(w.Spec, map[string]any{plannedKey: m.Planned}); err != nil {
			return w, err
		}
	}
	for _, m := range s.Members[1:] {
		w.With = append(w.With, image.Companion{PID: m.PID, Manager: m.Manager, Name: m.Name, Spec: m.Spec, Namespaces: m.Namespaces, Layers: m.Layers, Carried: m.Carried})
		w.Layers, w.Carried = slices.Concat(w.Layers, m.Layers), slices.Concat(w.Carried, m.Carried)
	}
	for _, pid := range s.Plain {
		w.With = append(w.With, image.Companion{PID: pid})
	}
	var states []json.RawMessage
	for _, m := range s.Members {
		w.Provided, states = slices.AppendSeq(w.Provided, maps.Values(m.Provided)), append(states, m.State)
	}
	slices.Sort(w.Provided)
	if slices.ContainsFunc(states, func(state json.RawMessage) bool { return state != nil }) {
		w.State, err = json.Marshal(states)
	}
	return w, err
}

// Decode returns the sandbox that a migration would create from an inventory.
func Decode(w *image.Workload, migration string) *Sandbox {
	main := &Member{
		Instance:   &Instance{Manager: w.Manager, Name: w.Name, Spec: w.Spec, Migration: migration},
		Namespaces: w.Namespaces, Mounts: w.Mounts, Layers: slices.Clone(w.Layers), Carried: slices.Clone(w.Carried),
		Borrowed: w.Borrowed, Requires: w.Requires, InPlace: w.Volumes,
	}
	for _, v := range w.Volumes {
		main.Layers = slices.DeleteFunc(main.Layers, func(dir string) bool { return dir == image.VolumePath(v.Name) })
	}
	s := &Sandbox{Namespaces: w.Namespaces, Network: w.Network, Members: []*Member{main}}
	for _, c := range w.With {
		if c.Manager == "" {
			s.Plain = append(s.Plain, c.PID)
			continue
		}
		in := &Instance{Manager: c.Manager, Name: c.Name, Spec: c.Spec, Migration: migration}
		s.Members = append(s.Members, &Member{Instance: in, PID: c.PID, Namespaces: c.Namespaces, Layers: c.Layers, Carried: c.Carried})
		main.Layers = slices.DeleteFunc(main.Layers, func(dir string) bool { return slices.Contains(c.Layers, dir) })
		main.Carried = slices.DeleteFunc(main.Carried, func(dir string) bool { return slices.Contains(c.Carried, dir) })
	}
	return s
}

// IsPod reports a container of a Kubernetes pod.
func (s *Sandbox) IsPod() bool { return s.Main().Replacement != nil }

// Several reports a sandbox with more than one root.
func (s *Sandbox) Several() bool { return len(s.Members)+len(s.Plain) > 1 }

// Warn adds a warning.
func (m *Member) Warn(code migrate.Code, hint, format string, args ...any) {
	m.Warnings = append(m.Warnings, migrate.Findingf(code, hint, format, args...))
}

// Block adds the refusals that are not nil. Preflight continues, to find the other blockers too.
func (m *Member) Block(refusals ...error) {
	m.Refusals = slices.DeleteFunc(append(m.Refusals, refusals...), func(err error) bool { return err == nil })
}

// Require notes a feature of its Spec that the destination must support.
func (m *Member) Require(feature string) {
	if !slices.Contains(m.Requires, feature) {
		m.Requires = append(m.Requires, feature)
	}
}

// The features that release 5088287 lacks.
const (
	FeatureCrun     = "crun"
	FeatureNetworks = "networks" // several, IPv6, or an address that the user has chosen
	FeaturePod      = "pod"
	FeatureService  = "service" // a systemd service runs the container
)

// The features that release 630bfb39 lacks too.
const (
	FeatureNoMain = "no-main-process" // of a unit
	FeatureClaims = "persistent-volumes"
)

// Features lists them.
var Features = []string{FeatureCrun, FeatureNetworks, FeaturePod, FeatureService, FeatureNoMain, FeatureClaims}

// Fresh returns the carried directories whose content on the destination is of no value: new volumes, and tmpfs mounts.
// It needs the field Volumes in the Spec of a manager that has volumes.
func (m *Member) Fresh() []string {
	spec, _ := SpecOf[struct{ Volumes []Volume }](m.Instance) // Check has decoded it
	return slices.DeleteFunc(slices.Clone(m.Carried), func(path string) bool {
		at := func(v Volume) bool { return v.Path == path }
		kept := slices.ContainsFunc(spec.Volumes, at) || slices.ContainsFunc(m.HostDirs, func(b Bind) bool { return b.Path == path })
		return kept && !slices.ContainsFunc(m.Created, at)
	})
}

// SpecOf decodes a manager's configuration.
func SpecOf[S any](in *Instance) (spec S, err error) {
	if err := json.Unmarshal(in.Spec, &spec); err != nil {
		return spec, fmt.Errorf("decoding the configuration of %s: %w", in.Name, err)
	}
	return spec, nil
}

// ValidName reports a name that every manager accepts, and that is safe as an argument and a file name.
var ValidName = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.:@+\\-]{0,254}$`).MatchString

// NamespacesOf lists the namespaces that a process does not share with the agent, except for time.
func NamespacesOf(pid int) (own []string, err error) {
	for _, name := range []string{"cgroup", "ipc", "mnt", "net", "pid", "user", "uts"} {
		theirs, err1 := procfs.Process{PID: pid}.Link("ns/" + name)
		ours, err2 := os.Readlink("/proc/self/ns/" + name)
		if err := errors.Join(err1, err2); err != nil {
			return nil, err
		}
		if theirs != ours {
			own = append(own, name)
		}
	}
	return own, nil
}

// Compare makes sure that the placeholder has the namespaces and mounts that the source has.
func (m *Member) Compare() error {
	namespaces, err1 := NamespacesOf(m.Placeholder)
	mounts, err2 := MountsOf(m.Placeholder)
	if err := errors.Join(err1, err2); err != nil {
		return fmt.Errorf("inspecting the placeholder process: %w", err)
	}
	if !slices.Equal(namespaces, m.Namespaces) {
		return Refusef("configure both hosts alike; namespaces that the program has created itself are not supported",
			"%s has the namespaces %v on the source, but gets %v on the destination", m.Name, m.Namespaces, namespaces)
	}
	for _, path := range m.Mounts {
		if mounts.At(path) == nil {
			return Refusef("unmount it, or configure both hosts alike", "%s has a mount at %s that %s does not create on the destination", m.Name, path, m.Manager)
		}
	}
	return nil
}

// Mounts are the mounts of a process, and those of the host.
type Mounts struct{ Own, Host []*procfs.Mount }

// MountsOf reads both.
func MountsOf(pid int) (Mounts, error) {
	own, err1 := procfs.Process{PID: pid}.Mounts()
	host, err2 := procfs.Mounts()
	return Mounts{own, host}, errors.Join(err1, err2)
}

// At returns the process's uppermost mount at a path, or nil.
func (all Mounts) At(path string) *procfs.Mount {
	for _, m := range slices.Backward(all.Own) {
		if m.Mountpoint == path {
			return m
		}
	}
	return nil
}

// PrivateTmpfs reports a tmpfs at a path that the host has not mounted, except at the paths that are allowed.
func (all Mounts) PrivateTmpfs(path string, allowed func(hostPath string) bool) bool {
	m := all.At(path)
	return m != nil && m.FSType == "tmpfs" && !slices.ContainsFunc(all.Host, func(other *procfs.Mount) bool {
		return other.Major == m.Major && other.Minor == m.Minor && !allowed(other.Mountpoint)
	})
}

// Below reports whether a path is a directory or lies in it.
func Below(dir, path string) bool { return path == dir || strings.HasPrefix(path, dir+"/") }
