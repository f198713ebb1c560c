package workload

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"regexp"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// A Host is the agent's access to the managers of its machine.
type Host struct {
	Dir   string // survives reboots; holds the runc wrapper and the gates
	Group string // cgroup for the managers' commands, whose children must outlive the agent
}

// An Instance identifies a workload on one host. It is plain data for the agent's journal.
type Instance struct {
	Manager string          `json:"manager"`
	Name    string          `json:"name"`
	ID      string          `json:"id,omitempty"` // the manager's, once it is known
	Spec    json.RawMessage `json:"spec"`
	// Migration is set on the destination. Remove then touches only what that migration created.
	Migration string `json:"migration,omitempty"`
	// Created are the volumes that did not exist before.
	Created []Volume `json:"created,omitempty"`
}

// A Volume is a named directory that the manager provides.
type Volume struct {
	Name string `json:"name"`
	Path string `json:"path"` // in the container
	// External says that the destination must have the volume already: it is read-only, or not local.
	External bool `json:"external,omitempty"`
}

// A Description is what the source knows about a workload.
type Description struct {
	Instance Instance
	Workload image.Workload
	Upper    string      // the upper directory of its root file system
	Streams  [][2]uint64 // device and inode numbers of the manager's standard streams
	Warnings []migrate.Finding

	enabled bool         // it is a unit that starts at boot
	awaited []netip.Addr // that its start waits for
}

// A Start is a request to start a placeholder.
type Start struct {
	*Instance
	Address netip.Addr   // that the container must get; may be invalid
	Save    func() error // journals the Instance
}

// A manager adapts one container runtime, or systemd. Its methods return a *Refusal for what they do not support.
type manager interface {
	// describe fills in the instance and the manager's part of the description.
	describe(ctx context.Context, f *Found, o migrate.Options, d *Description) error
	// check finds out whether the workload could start on this host.
	check(ctx context.Context, in *Instance) error
	// start returns the PID of the placeholder.
	start(ctx context.Context, s Start) (int, error)
	// remove kills and removes the workload without running its stop commands. It may be repeated.
	remove(ctx context.Context, in *Instance) error
}

// The names of the managers.
const (
	Runc       = "runc"
	Podman     = "podman"
	Docker     = "docker"
	Containerd = "containerd"
	Systemd    = "systemd"
)

// validName is what every manager accepts, and what is safe as an argument and a file name.
var validName = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.:@+\\-]{0,254}$`)

func (h *Host) manager(in *Instance) (manager, error) {
	m, known := map[string]manager{Runc: runc{h}, Podman: podman{h}, Docker: docker{h}, Containerd: containerd{h}, Systemd: systemd{h}}[in.Manager]
	switch {
	case !known:
		return nil, refusef("upgrade the agent", "this agent does not support the manager %q", in.Manager)
	case !validName.MatchString(in.Name):
		return nil, refusef("rename it", "%q is not a valid name for a container or unit", in.Name)
	}
	return m, nil
}

// A Refusal is a blocker.
type Refusal struct{ migrate.Finding }

func (r *Refusal) Error() string { return r.String() }

func refusef(hint, format string, args ...any) error {
	return &Refusal{migrate.Findingf(migrate.CodeWorkload, hint, format, args...)}
}

// Blocker turns any error of this package into a finding.
func Blocker(err error) migrate.Finding {
	if r, ok := errors.AsType[*Refusal](err); ok {
		return r.Finding
	}
	return migrate.Findingf(migrate.CodeWorkload, "check that the container runtime or systemd works on that host, and try again", "%s", migrate.Clip(err.Error(), 1000))
}

// Describe reads the configuration of a workload that runs on this host.
func (h *Host) Describe(ctx context.Context, f *Found, o migrate.Options) (*Description, error) {
	d := &Description{Instance: Instance{Manager: f.Manager, Name: f.Name, ID: f.ID}}
	m, err := h.manager(&d.Instance)
	if err != nil {
		return nil, err
	}
	if d.Workload.Namespaces, err = namespacesOf(f.PID); err != nil {
		return nil, err
	}
	if err := m.describe(ctx, f, o, d); err != nil {
		return nil, err
	}
	d.Workload.Manager, d.Workload.Name, d.Workload.Spec = f.Manager, d.Instance.Name, d.Instance.Spec
	return d, d.describeNetwork(f.PID)
}

// InstanceOf returns the instance that a migration would create from an inventory.
func InstanceOf(w *image.Workload, migration string) Instance {
	return Instance{Manager: w.Manager, Name: w.Name, Spec: w.Spec, Migration: migration}
}

// Check finds out whether a workload could start on this host. It changes nothing.
func (h *Host) Check(ctx context.Context, in *Instance) error {
	m, err := h.manager(in)
	if err != nil {
		return err
	}
	if !json.Valid(in.Spec) {
		return errors.New("the source sent an invalid configuration")
	}
	return m.check(ctx, in)
}

// Start starts a checked workload with a placeholder, and returns the PID of that. After an error, call Remove.
func (h *Host) Start(ctx context.Context, w *image.Workload, s Start) (int, error) {
	m, err := h.manager(s.Instance)
	if err != nil {
		return 0, err
	}
	if w.Network != nil && w.Network.Shared {
		s.Address = w.Network.Addresses[0].Addr()
		if err := suppressARP(s.Migration, s.Address); err != nil {
			return 0, err
		}
	}
	pid, err := m.start(ctx, s)
	if err == nil {
		err = awaitPlaceholder(ctx, pid)
	}
	if err == nil {
		err = h.checkLayers(ctx, w, s.Instance, pid)
	}
	if err == nil {
		err = compareSandbox(w, pid)
	}
	return pid, err
}

// HandOver makes a skeleton the main process of its unit. A container's placeholder is the skeleton already.
func (h *Host) HandOver(ctx context.Context, in *Instance, placeholder, root int) error {
	if in.Manager != Systemd {
		return nil
	}
	return systemd{h}.handOver(ctx, in, placeholder, root)
}

// Finish gives the manager full control of a workload that runs on the destination. It may be repeated.
func (h *Host) Finish(ctx context.Context, in *Instance) error {
	if in.Manager == Systemd {
		return systemd{h}.finish(ctx, in)
	}
	if err := h.openGate(in); err != nil || in.Manager != Podman {
		return err
	}
	return podman{h}.finish(ctx, in)
}

// Remove kills and removes the source's copy, or the destination's after an abort. It may be repeated.
func (h *Host) Remove(ctx context.Context, in *Instance) error {
	m, err := h.manager(in)
	if err != nil {
		return err
	}
	h.abortGate(in)
	if err := m.remove(ctx, in); err != nil {
		return fmt.Errorf("removing %s from %s: %w", in.Name, in.Manager, err)
	}
	if in.Migration == "" {
		return nil
	}
	return errors.Join(h.openGate(in), AllowARP(in.Migration))
}

// specOf decodes a manager's configuration.
func specOf[S any](in *Instance) (spec S, err error) {
	if err := json.Unmarshal(in.Spec, &spec); err != nil {
		return spec, fmt.Errorf("decoding the configuration of %s: %w", in.Name, err)
	}
	return spec, nil
}

func readJSON(path string, into any) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(data, into); err != nil {
		return fmt.Errorf("decoding %s: %w", path, err)
	}
	return nil
}

// namespacesOf lists the namespaces that a process does not share with the agent, except for time.
func namespacesOf(pid int) (own []string, err error) {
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
