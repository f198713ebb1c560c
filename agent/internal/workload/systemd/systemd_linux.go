package systemd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
)

// Manager is the [sandbox.Manager] and [sandbox.Finder] for services.
type Manager struct{ Host *sandbox.Host }

var (
	_ sandbox.Preparer    = Manager{}
	_ sandbox.StateKeeper = Manager{}
)

// Name implements [sandbox.Manager].
func (Manager) Name() string { return "systemd" }

// A unitSpec travels in the inventory, and both hosts journal it. Release 5088287 knows the first four fields.
type unitSpec struct {
	Digest  string           // of the unit file and its drop-ins
	PIDFile bool             // the source has one
	Enable  bool             // the destination takes over the service's enablement
	Volumes []sandbox.Volume `json:",omitempty"` // its carried directories

	// The destination checks these.
	Accounts    []account         `json:",omitempty"`
	Files       []string          `json:",omitempty"` // that its commands need
	Unclear     []storage.Sample  `json:",omitempty"`
	Script      string            `json:",omitempty"` // replaces Digest for an init script, whose unit depends on the links that enable it
	ConfigRoots []string          `json:",omitempty"`
	Config      map[string]string `json:",omitempty"` // checksums by path
	SameKeys    bool              `json:",omitempty"` // the keys in Config must not differ
	Dependences []dependence      `json:",omitempty"`

	NoMain    bool      `json:",omitempty"` // systemd knows no main process
	Devices   []runFile `json:",omitempty"`
	Umbrellas []string  `json:",omitempty"`

	Rehearse    bool      `json:",omitempty"`
	Directories []runFile `json:",omitempty"` // to create before the start, outer ones first
	Run         runRules  `json:",omitzero"`
	RunFiles    []runFile `json:",omitempty"` // without content
	Scratch     []string  `json:",omitempty"` // private directories that cannot be copied, and so must stay empty
	Triggers    []trigger `json:",omitempty"`
	Store       *store    `json:",omitempty"` // nil unless it may store descriptors
	DynamicUID  string    `json:",omitempty"`
	WatchdogUS  int64     `json:",omitempty"`
	Status      string    `json:",omitempty"`
	Boot        []string  `json:",omitempty"` // units that must start at the destination's boot, but are not enabled
	Fence       string    `json:",omitempty"` // the source's unit directory for fences; empty if none is needed
}

// units returns a service and its triggers.
func (s *unitSpec) units(service string) []string {
	all := []string{service}
	for _, t := range s.Triggers {
		all = append(all, t.Name)
	}
	return all
}

// needsState reports a unit that release 5088287 would restore incompletely. That release refuses an inventory with a state.
func (s *unitSpec) needsState(pidFile string) bool {
	for _, f := range s.RunFiles {
		if f.Path != pidFile && !f.isDir() {
			return true
		}
	}
	return len(s.Scratch)+len(s.Triggers)+len(s.Boot) > 0 || s.Store != nil || s.DynamicUID != "" || s.WatchdogUS > 0
}

// A frozenState is what a unit has outside its processes at the freeze.
type frozenState struct {
	MainPID int
	Files   []runFile  `json:",omitempty"`
	Stored  []storedFD `json:",omitempty"`
}

// Capture implements [sandbox.StateKeeper].
func (Manager) Capture(ctx context.Context, m *sandbox.Member) (json.RawMessage, error) {
	spec, err := sandbox.SpecOf[unitSpec](m.Instance)
	if err != nil {
		return nil, err
	}
	procs, err := processesIn(spec.Run.Cgroup)
	if err != nil {
		return nil, err
	}
	state := frozenState{MainPID: m.PID}
	var errs [2]error
	state.Files, errs[0] = spec.Run.find(m.Name, procs, true)
	state.Stored, errs[1] = spec.Store.capture(ctx, m.Name, procs)
	if err := errors.Join(errs[0], errs[1], checkScratch(m, spec.Scratch), checkProvided(m)); err != nil {
		return nil, err
	}
	return json.Marshal(state)
}

// Install implements [sandbox.StateKeeper].
func (Manager) Install(in *sandbox.Instance, encoded json.RawMessage) error {
	var state frozenState
	if err := json.Unmarshal(encoded, &state); err != nil {
		return fmt.Errorf("decoding the state of %s: %w", in.Name, err)
	}
	var errs []error
	for _, f := range state.Files {
		if err := f.install(); err != nil {
			errs = append(errs, fmt.Errorf("the run-time file %s: %w", f.Path, err))
		}
	}
	if err := installStore(state.MainPID, state.Stored); err != nil {
		errs = append(errs, fmt.Errorf("the stored descriptors of %s: %w", in.Name, err))
	}
	return errors.Join(errs...)
}
