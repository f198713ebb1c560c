package source

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// A Group describes the other containers that migrate in the same freeze, each through a [Host] of its own.
type Group struct {
	Inits   []int    // their first processes
	Cgroups []string // the directories of their cgroups
	// Addresses are those of all containers of the group.
	Addresses []netip.Addr
	// SharesNetwork says that one of them is in the same network namespace, and Follows that it migrates the closed connections there.
	SharesNetwork, Follows bool
	// Copies says that this container copies the group's shared volumes, and Borrows that another one does.
	Copies, Borrows bool
}

// A Stage is a point that all containers of a group must reach before any goes on.
type Stage string

// The stages, in order. All but the first are repeated with each attempt at the freeze.
const (
	StageSeeded    Stage = "seeded"    // the shared volumes have had their first round, so the others can map their files
	StageConverged Stage = "converged" // new connections from outside are about to be held
	StageReady     Stage = "ready"     // the freeze is about to begin
	StageStopped   Stage = "stopped"   // no connection between the containers is opened any more
	StageDumped    Stage = "dumped"    // no volume changes any more, and no container asks for another attempt
	// StageRetry is not waited for. It ends the attempt for all containers.
	StageRetry Stage = "retry"
)

// A Meeting is a stage of one attempt at the freeze.
type Meeting struct {
	Try   int
	Stage Stage
}

// group returns nil unless the tree is a container in a group.
func (a *attempt) group() *Group {
	if w := a.host.config.Managed; w != nil {
		return w.Group
	}
	return nil
}

// joinGroup tells the dump and the network about the other containers.
func (m *Migration) joinGroup() {
	g := m.group()
	if g == nil {
		return
	}
	m.network.Exempt, m.network.Follows = g.Addresses, g.Follows
	if g.SharesNetwork {
		m.network.Exempt = append(slices.Clip(g.Addresses), netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback())
		m.dump.Group = g.processes
	}
}

// processes lists the members of the containers' PID namespaces.
func (g *Group) processes() (members []int, err error) {
	namespaces := make(map[string]bool)
	for _, pid := range g.Inits {
		name, err := procfs.Process{PID: pid}.Link("ns/pid")
		if err != nil {
			return nil, fmt.Errorf("inspecting another container of the group: %w", err)
		}
		namespaces[name] = true
	}
	pids, err := procfs.All()
	for _, pid := range pids {
		if name, _ := (procfs.Process{PID: pid}).Link("ns/pid"); namespaces[name] { // it may have exited
			members = append(members, pid)
		}
	}
	return members, err
}

// meet waits for the other containers of the group, if there is one.
func (m *Migration) meet(ctx context.Context, stage Stage) error {
	if m.group() == nil {
		return nil
	}
	retry, err := m.host.config.Managed.Meet(ctx, Meeting{m.final.try, stage})
	if err == nil && retry && stage != StageRetry {
		return fmt.Errorf("%w: another container of the group is not ready", kind.ErrTryAgain)
	}
	return err
}

// meetSeeded holds a container's first round back until the first round of the shared volumes is done.
func (m *Migration) meetSeeded(ctx context.Context, round uint32, done bool) error {
	if g := m.group(); g == nil || round > 0 || done && !g.Copies || !done && !g.Borrows {
		return nil
	}
	return m.meet(ctx, StageSeeded)
}
