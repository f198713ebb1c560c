package workload

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/containerd"
	"github.com/pagurus-project/pagurus/agent/internal/workload/docker"
	"github.com/pagurus-project/pagurus/agent/internal/workload/kubernetes"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/podman"
	"github.com/pagurus-project/pagurus/agent/internal/workload/runc"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/systemd"
	"github.com/pagurus-project/pagurus/internal/podop"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/source"
)

// These catch a manager that hangs, and allow for a host that is fifty times slower than usual. Each is shorter
// than the coordinator's timeout for a call about one host, so that the error names the manager.
const (
	managerTimeout = 4 * time.Minute  // to describe, check, start or remove a workload
	queryTimeout   = 45 * time.Second // to list the workloads
)

func withTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, d, fmt.Errorf("timed out after %v", d))
}

// WithQueryTimeout bounds a series of queries of the managers.
func WithQueryTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return withTimeout(ctx, queryTimeout)
}

// Managers are the workload managers of a host. Set the exported fields before the first migration; any goroutine may call the methods.
type Managers struct {
	Groups, State string   // as for target.New
	NoFastPath    bool     // as in source.HostConfig
	Users         []uint32 // the UIDs that the host admits; empty: all

	host       *sandbox.Host
	byName     map[string]sandbox.Manager
	finders    []sandbox.Finder
	containers container.Finder
	pods       podop.Mux
	preflights source.Preflights
}

// NewManagers does not contact any manager. Each is used only if the host turns out to have it.
func NewManagers() *Managers {
	host := new(sandbox.Host)
	gates, units := oci.Gates{Host: host}, systemd.Manager{Host: host}
	pods := kubernetes.New(gates)
	// The first one that claims a container gets it. Those of Docker and Kubernetes also belong to containerd.
	containers := container.Finder{podman.New(gates), docker.New(gates), pods, containerd.New(gates), runc.New(gates)}
	m := &Managers{host: host, pods: pods.Operations(), containers: containers, finders: []sandbox.Finder{containers, units}, byName: map[string]sandbox.Manager{units.Name(): units}}
	for _, c := range containers {
		m.byName[c.Name()] = c
	}
	return m
}

// Keep sets the agent's data directory.
func (m *Managers) Keep(dir string) {
	*m.host = sandbox.Host{Dir: filepath.Join(dir, "workloads"), Group: filepath.Join(m.Groups, "workloads", "managers")}
	oci.Gates{Host: m.host}.InstallAll() // so that Docker can be configured
}

// of returns the manager of an instance.
func (m *Managers) of(in *sandbox.Instance) (sandbox.Manager, error) {
	switch manager, known := m.byName[in.Manager]; {
	case !known:
		return nil, sandbox.Refusef("upgrade the agent", "this agent does not support the manager %q", in.Manager)
	case !sandbox.ValidName(in.Name):
		return nil, sandbox.Refusef("rename it", "%q is not a valid name for a container or unit", in.Name)
	default:
		return manager, nil
	}
}

// each calls f for the members of a sandbox, until it fails.
func (m *Managers) each(s *sandbox.Sandbox, f func(sandbox.Manager, *sandbox.Member) error) error {
	for _, member := range s.Members {
		manager, err := m.of(member.Instance)
		if err == nil {
			err = f(manager, member)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// eachAs calls f for the members whose managers implement I, with their indexes.
func eachAs[I any](m *Managers, s *sandbox.Sandbox, f func(manager I, i int, member *sandbox.Member) error) error {
	return m.each(s, func(manager sandbox.Manager, member *sandbox.Member) error {
		if as, ok := manager.(I); ok {
			return f(as, slices.Index(s.Members, member), member)
		}
		return nil
	})
}

// remove kills and removes the source's copy, or the destination's after an abort. It may be repeated.
// The members are removed in parallel, because none can exit before the engine has seen all of them dying.
func (m *Managers) remove(ctx context.Context, s *sandbox.Sandbox) error {
	ctx, cancel := withTimeout(context.WithoutCancel(ctx), managerTimeout)
	defer cancel()
	gates := oci.Gates{Host: m.host}
	var removing errgroup.Group
	err := m.each(s, func(manager sandbox.Manager, member *sandbox.Member) error {
		removing.Go(func() error {
			gates.Abort(member.Instance) // only a container on the destination has a gate
			if err := manager.Remove(ctx, member.Instance); err != nil {
				return fmt.Errorf("removing %s from %s: %w", member.Name, member.Manager, err)
			}
			return gates.Open(member.Instance)
		})
		return nil
	})
	return errors.Join(err, removing.Wait())
}

// refuse reports the options that a workload cannot migrate with.
func (m *Managers) refuse(o migrate.Options, users []uint32) error {
	switch {
	case len(o.Users)+len(users) > 0:
		return &sandbox.Refusal{Finding: migrate.Findingf(migrate.CodeNotAllowed, migrate.HintUnlimited, "a user-restricted migration cannot take a container or unit, whose configuration can grant root")}
	case m.host.Dir == "":
		return sandbox.Refusef("set data_dir in its configuration", "the agent has no data directory")
	}
	return nil
}

// records returns the data directory of a workload's workers.
func (m *Managers) records(manager, name string) string {
	return filepath.Join(m.host.Dir, "records", manager, name)
}

// find returns the first result of the finders.
func (m *Managers) find(ctx context.Context, ask func(context.Context, sandbox.Finder) (*sandbox.Found, error)) (*sandbox.Found, error) {
	ctx, cancel := WithQueryTimeout(ctx)
	defer cancel()
	for _, finder := range m.finders {
		if found, err := ask(ctx, finder); found != nil || err != nil {
			return found, err
		}
	}
	return nil, nil
}
