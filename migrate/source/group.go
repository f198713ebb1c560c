package source

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/migrate/internal/state/afunix"
)

// A Group describes the other containers that migrate in the same freeze, each through a [Host] of its own.
type Group struct {
	Inits   []int    // their first processes
	Cgroups []string // the directories of their cgroups
	// Addresses are those of all containers of the group.
	Addresses []netip.Addr
	// SharesNetwork says that one of them is in the same network namespace, and Follows that it migrates the closed connections there.
	SharesNetwork, Follows bool
	// Copies says that this container copies files for others, and Borrows that it may need files that another one copies.
	Copies, Borrows bool
}

// A Stage is a point that all containers of a group must reach before any goes on.
type Stage string

// The stages, in order. All but the first two are repeated with each attempt at the freeze.
const (
	StageLent      Stage = "lent"      // the containers that copy and do not borrow have had their first round
	StageSeeded    Stage = "seeded"    // so have all that copy, and the others can map their files
	StageConverged Stage = "converged" // new connections from outside are about to be held
	StageReady     Stage = "ready"     // the freeze is about to begin
	StageClients   Stage = "clients"   // from the second attempt: all have stopped, except to empty the accept queues of unix sockets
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
	m.network.Exempt, m.network.Follows, m.dump.Siblings = g.Addresses, g.Follows, g.processes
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
func (m *Migration) meet(ctx context.Context, at Meeting) error {
	if m.group() == nil {
		return nil
	}
	retry, err := m.host.config.Managed.Meet(ctx, at)
	if err == nil && retry && at.Stage != StageRetry {
		return fmt.Errorf("%w: another container of the group is not ready", errTryLonger)
	}
	return err
}

// stopInTurn stops a container. If others have waited in its unix listeners during an earlier attempt, they stop first,
// and it gets a moment to accept their connections.
func (f *freeze) stopInTurn(ctx context.Context, stop func() error) error {
	const acceptTimeout = 250 * time.Millisecond
	if f.group() == nil || f.try == 1 {
		return stop()
	}
	if !afunix.WasBacklogged(f.dump) {
		if err := stop(); err != nil {
			return err
		}
		return f.meet(ctx, Meeting{f.try, StageClients})
	}
	err := f.meet(ctx, Meeting{f.try, StageClients})
	for began := time.Now(); err == nil && time.Since(began) < acceptTimeout && afunix.IsBacklogged(f.dump); {
		if !wait.Sleep(ctx, time.Millisecond) {
			break
		}
	}
	return cmp.Or(stop(), err)
}

// meetSeeded is called before and after each round. It holds a container's first round back until the files that it borrows have had theirs.
func (m *Migration) meetSeeded(ctx context.Context, round uint32, done bool) error {
	g := m.group()
	if g == nil || round > 0 {
		return nil
	}
	stages, after := g.seeding()
	if done {
		stages = after
	}
	for _, stage := range stages {
		if err := m.meet(ctx, Meeting{Stage: stage}); err != nil {
			return err
		}
	}
	return nil
}

// seeding returns the stages before and after a container's first round.
func (g *Group) seeding() (before, after []Stage) {
	switch {
	case g.Copies && g.Borrows:
		return []Stage{StageLent}, []Stage{StageSeeded}
	case g.Copies:
		return nil, []Stage{StageLent, StageSeeded}
	case g.Borrows:
		return []Stage{StageLent, StageSeeded}, nil
	}
	return nil, nil
}
