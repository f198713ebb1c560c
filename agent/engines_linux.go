package agent

import (
	"context"
	"errors"
	"path/filepath"
	"time"

	"github.com/pagurus-project/pagurus/agent/internal/daemon"
	"github.com/pagurus-project/pagurus/agent/internal/engine/local"
	"github.com/pagurus-project/pagurus/agent/internal/engine/worker"
	"github.com/pagurus-project/pagurus/agent/internal/workload"
	"github.com/pagurus-project/pagurus/agent/internal/workload/kubernetes"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/source"
	"github.com/pagurus-project/pagurus/migrate/target"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// Engines are the two halves of the migration engine on this machine.
type Engines struct {
	source   *source.Host
	target   *target.Host
	managers *workload.Managers
	stops    []func() // of the sweepers
}

// How often the remains of processes that arrived and have exited are removed: their cgroups, and the firewall's entries for their connections.
const (
	sweepGroupsEvery = 250 * time.Millisecond
	sweepGuestsEvery = 2 * time.Second
)

// NewEngines probes the machine; its error says what the machine lacks. groups is the parent of the
// cgroups of processes that arrive, and state a directory that does not survive a reboot.
func NewEngines(ctx context.Context, groups, state string) (*Engines, error) {
	return NewEnginesFor(ctx, groups, Config{StateDir: state})
}

// NewEnginesFor is [NewEngines] for an agent's configuration, of which it uses StateDir and NoFastPath.
func NewEnginesFor(ctx context.Context, groups string, c Config) (*Engines, error) {
	from, err := source.New(ctx, source.HostConfig{Own: OwnDaemon, NoFastPath: c.NoFastPath})
	if err != nil {
		return nil, err
	}
	managers := workload.NewManagers()
	managers.Groups, managers.State, managers.NoFastPath = groups, filepath.Join(c.StateDir, "connections"), c.NoFastPath
	to, err := target.New(ctx, groups, managers.State)
	if err != nil {
		return nil, errors.Join(err, from.Close())
	}
	if c.NoFastPath {
		to.DisableFastPath()
	}
	_ = forward.Guard() // outside any migration; one that needs the table reports the error
	return &Engines{from, to, managers, []func(){daemon.Repeat(sweepGroupsEvery, to.Sweep), daemon.Repeat(sweepGuestsEvery, to.SweepGuests)}}, nil
}

// Slow says why freezes of large processes take longer on this machine than they could, or returns nil.
func (e *Engines) Slow() error { return e.source.Slow }

// Capabilities are the results of probing the machine.
func (e *Engines) Capabilities() migrate.Capabilities { return e.source.Capabilities() }

// Close releases what migrations share.
func (e *Engines) Close() error {
	for _, stop := range e.stops {
		stop()
	}
	e.target.Close()
	return e.source.Close()
}

// Keep sets the directory for records that survive a reboot, and removes the staged files of an earlier boot.
func (e *Engines) Keep(dir string) error {
	e.source.Keep(dir)
	e.managers.Keep(dir)
	return e.target.Keep(dir)
}

// Admit restricts the host to the processes of some users; none means all. Call it before the agent starts.
func (e *Engines) Admit(users []uint32) {
	e.target.Admit(users)
	e.managers.Users = users
}

// Source is the half that migrates processes away.
func (e *Engines) Source() Source {
	return &workload.Source{Plain: local.Source{Host: e.source}, Managers: e.managers}
}

// Target is the half that restores processes.
func (e *Engines) Target() Target {
	return &workload.Target{Target: local.Target{Host: e.target}, Managers: e.managers}
}

// Helper returns the function that this process has to run if the agent or its runtime wrapper has
// started it as a helper, and otherwise nil. args is the whole command line.
func Helper(args []string) func() error {
	switch {
	case args[0] == worker.Name:
		return worker.Main
	case len(args) > 1 && args[1] == oci.PodGateCommand:
		return func() error { return oci.PodGate(args[2:]) }
	case len(args) == 3 && args[1] == oci.RetainCommand:
		return func() error { return kubernetes.RetainAgain(args[2]) }
	case len(args) > 1 && args[1] == oci.GateCommand:
		return func() error { return oci.Gate(args[2:]) }
	}
	return nil
}
