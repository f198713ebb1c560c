package podman

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/inventory/survey"
	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
	"github.com/pagurus-project/pagurus/agent/internal/workload/systemd"
	"github.com/pagurus-project/pagurus/migrate"
)

// A membership is what podman ps says about a container's group. It never changes.
type membership struct {
	ID, PodName string
	IsInfra     bool
	Labels      map[string]string
}

// unitLabel names the systemd service that has created a container. podman-compose sets it without one.
const unitLabel = "PODMAN_SYSTEMD_UNIT"

// Groups implements [sandbox.Grouper]. It asks Podman about each container once, because that waits for the container's lock.
func (p Manager) Groups(ctx context.Context, containers []*sandbox.Found) error {
	for _, f := range containers {
		m, err := p.membershipOf(ctx, f)
		if err != nil {
			return err
		}
		unit, err := systemd.UnitOf(f.Supervisor)
		switch f.Group, f.Infra = container.ProjectOf(m.Labels), m.IsInfra; {
		case err != nil:
			return err
		case f.Group != "":
		case m.PodName != "":
			f.Group = migrate.PodPrefix + m.PodName
		case unit != nil && unit.Name == m.Labels[unitLabel]:
			f.Group = unit.Label()
		}
	}
	return nil
}

func (p Manager) membershipOf(ctx context.Context, f *sandbox.Found) (membership, error) {
	c := clientOf(f)
	if known, ok := p.memberships.Load(f.ID); ok || c.Global == nil {
		m, _ := known.(membership)
		return m, nil
	}
	text, err := c.run(ctx, "ps", "--all", "--pod", "--format=json")
	var all []membership
	if err == nil {
		err = json.Unmarshal([]byte(text), &all)
	}
	if err != nil {
		return membership{}, err
	}
	var found membership // it may have been removed
	p.memberships.Range(func(id, _ any) bool {
		if !slices.ContainsFunc(all, func(m membership) bool { return m.ID == id }) {
			p.memberships.Delete(id)
		}
		return true
	})
	for _, m := range all {
		if p.memberships.Store(m.ID, m); m.ID == f.ID {
			found = m
		}
	}
	return found, nil
}

// PublishedPorts implements [sandbox.Publisher] for a container in a pod, whose ports the infra container's conmon holds.
func (p Manager) PublishedPorts(ctx context.Context, f *sandbox.Found) (all []survey.Port, err error) {
	if m, err := p.membershipOf(ctx, f); err != nil || m.PodName == "" || m.IsInfra {
		return nil, err
	}
	c, err := clientOf(f).inspect(ctx, f.ID)
	if err == nil {
		c, err = clientOf(f).networkOwner(ctx, c)
	}
	if err != nil {
		return nil, err
	}
	for port, bindings := range c.HostConfig.PortBindings {
		for _, b := range bindings {
			at, err := netip.ParseAddrPort(net.JoinHostPort(cmp.Or(b.HostIP, "0.0.0.0"), b.HostPort))
			if err != nil {
				return nil, fmt.Errorf("reading the published ports of container %s: %w", f.Name, err)
			}
			all = append(all, survey.Port{At: at, UDP: strings.HasSuffix(port, "/udp")})
		}
	}
	return all, nil
}

// DescribeProject implements [sandbox.Composer].
func (p Manager) DescribeProject(ctx context.Context, f *sandbox.Found, stopped *sandbox.Member) (*storage.Project, error) {
	m, err := p.membershipOf(ctx, f)
	if err != nil {
		return nil, err
	}
	spec, filter := containerSpec{client: clientOf(f)}, "--filter=label="+container.ProjectLabel+"="+m.Labels[container.ProjectLabel]
	ids, err := spec.run(ctx, "ps", "--all", "--quiet", "--filter=status=exited", "--filter=status=created", filter)
	if err != nil {
		return nil, err
	}
	for id := range strings.FieldsSeq(ids) {
		c, err := spec.inspect(ctx, id)
		if err == nil {
			err = spec.noteMounts(ctx, c, stopped, migrate.Options{AllowDegraded: true})
		}
		if err != nil {
			return nil, err
		}
	}
	var volumes []container.ListedVolume
	text, err := spec.run(ctx, "volume", "ls", "--format=json", filter)
	if err == nil {
		err = json.Unmarshal([]byte(text), &volumes)
	}
	return container.ProjectIn(m.Labels), cmp.Or(err, container.DescribeUnmounted(stopped, volumes))
}
