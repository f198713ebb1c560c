package podman

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/migrate"
)

// A pod is created again on the destination, where its infra container starts afresh. That container only holds namespaces.
type pod struct {
	Name   string
	Create []string // flags of podman pod create, except for its networks
	Infra  bool

	labels map[string]string
}

// keptAddresses returns its keptLabel. p may be nil.
func (p *pod) keptAddresses() string {
	if p == nil {
		return ""
	}
	return p.labels[keptLabel]
}

type podInspection struct {
	Name, Hostname, State, InfraContainerID, ExitPolicy, RestartPolicy string
	SharedNamespaces                                                   []string
	Labels                                                             map[string]string
	CreateCgroup                                                       bool
	Containers                                                         []struct{ ID, Name, State string }

	CPUPeriod   float64 `json:"cpu_period"`
	CPUQuota    float64 `json:"cpu_quota"`
	CPUShares   int64   `json:"cpu_shares"`
	CpusetCPUs  string  `json:"cpuset_cpus"`
	MemoryLimit int64   `json:"memory_limit"`
}

func (c client) inspectPod(ctx context.Context, id string) (p podInspection, err error) {
	err = c.decode(ctx, &p, "pod", "inspect", "--", id)
	return p, err
}

// others returns the names of the pod's containers, apart from the infra container.
func (p *podInspection) others() (running, stopped []string) {
	for _, c := range p.Containers {
		switch {
		case c.ID == p.InfraContainerID:
		case slices.Contains([]string{"running", "paused", "stopping"}, c.State):
			running = append(running, c.Name)
		default:
			stopped = append(stopped, c.Name)
		}
	}
	return running, stopped
}

// notePod describes the container's pod, if it is in one.
func (s *containerSpec) notePod(ctx context.Context, c *inspection, member *sandbox.Member) error {
	if c.Pod == "" {
		return nil
	}
	p, err := s.inspectPod(ctx, c.Pod)
	if err != nil {
		return err
	}
	if c.IsInfra {
		return sandbox.Refusef("use --pod "+migrate.ShellQuote(p.Name), "container %s only holds the namespaces of pod %s", c.Name, p.Name)
	}
	var infra *inspection
	var sysctls map[string]string
	if member.Infra = p.InfraContainerID; member.Infra != "" {
		if infra, err = s.inspect(ctx, member.Infra); err != nil {
			return err
		}
		config, err := oci.ReadConfig(filepath.Dir(infra.OCIConfigPath))
		if err != nil {
			return err
		}
		sysctls = config.Linux.Sysctl
	}
	_, stopped := p.others()
	container.WarnStopped(member, migrate.PodPrefix+p.Name, stopped)
	member.Require(sandbox.FeaturePod)
	s.Pod = &pod{Name: p.Name, Create: p.flags(c.Pod, infra, sysctls), Infra: infra != nil, labels: p.Labels}
	return nil
}

func (p *podInspection) flags(id string, infra *inspection, sysctls map[string]string) []string {
	l := &flagList{fmt.Sprint("--share-parent=", p.CreateCgroup)}
	addMap(l, "label", withoutOurs(p.Labels))
	add(l, "exit-policy", p.ExitPolicy)
	add(l, "restart", p.RestartPolicy)
	add(l, "memory", p.MemoryLimit)
	add(l, "cpu-shares", p.CPUShares)
	if add(l, "cpuset-cpus", p.CpusetCPUs); p.CPUQuota > 0 {
		add(l, "cpus", p.CPUQuota/p.CPUPeriod)
	}
	if infra == nil {
		return append(*l, "--infra=false", "--share=")
	}
	*l = append(*l, "--share="+strings.Join(p.SharedNamespaces, ","))
	add(l, "hostname", p.Hostname)
	if infra.Name != fmt.Sprintf("%.12s-infra", id) {
		add(l, "infra-name", infra.Name)
	}
	if !strings.HasPrefix(infra.ImageName, "localhost/podman-pause:") { // which Podman builds itself
		add(l, "infra-image", infra.ImageName)
	}
	if mode := infra.HostConfig.NetworkMode; mode != "bridge" {
		add(l, "network", mode)
	}
	if slices.Contains(p.SharedNamespaces, "ipc") {
		add(l, "shm-size", infra.HostConfig.ShmSize)
	}
	addMap(l, "sysctl", sysctls)
	infra.resolverFlags(l)
	return *l
}

// checkPod refuses a pod that runs on this host already. A stopped one may have stayed from an earlier migration.
func (s *containerSpec) checkPod(ctx context.Context) error {
	if found, err := s.has(ctx, "pod", s.Pod.Name); !found {
		return err
	}
	p, err := s.inspectPod(ctx, s.Pod.Name)
	running, _ := p.others()
	if err == nil && (s.Pod.Infra != (p.InfraContainerID != "") || s.Pod.Infra && len(running) > 0) {
		return sandbox.Refusef("remove it there with podman pod rm -f "+s.Pod.Name, "a pod named %s already exists on the destination", s.Pod.Name)
	}
	return err
}

// providePod creates the pod, unless an earlier container of the group has.
func (s *containerSpec) providePod(ctx context.Context, start sandbox.Start) error {
	if found, err := s.has(ctx, "pod", s.Pod.Name); found || err != nil {
		return err
	}
	flags := append(slices.Clone(s.Pod.Create), "--name="+s.Pod.Name, "--label="+container.MigrationLabel+"="+engine.MigrationOf(start.Migration))
	if s.Pod.Infra {
		flags = append(flags, networkFlags(start.Endpoints)...)
	}
	_, err := s.run(ctx, append([]string{"pod", "create"}, flags...)...)
	return err
}

// releasePod removes the pod after its last container. A pod with stopped containers, or that an aborted migration has found, is only stopped.
func (s *containerSpec) releasePod(ctx context.Context, migration string) error {
	releasing.Lock()
	defer releasing.Unlock()
	if found, err := s.has(ctx, "pod", s.Pod.Name); !found {
		return err
	}
	p, err := s.inspectPod(ctx, s.Pod.Name)
	switch running, stopped := p.others(); {
	case err != nil || len(running) > 0:
	case len(stopped) == 0 && (migration == "" || p.Labels[container.MigrationLabel] == engine.MigrationOf(migration)):
		_, err = s.run(ctx, "pod", "rm", "--force", "--ignore", "--time=0", "--", s.Pod.Name)
	default:
		_, err = s.run(ctx, "pod", "stop", "--ignore", "--time=0", "--", s.Pod.Name)
	}
	return err
}

// releasing serializes releasePod, because the containers of a pod are removed in parallel.
var releasing sync.Mutex

// Verify implements [sandbox.Manager].
func (p Manager) Verify(ctx context.Context, s *sandbox.Sandbox, m *sandbox.Member) error {
	spec, err := specOf(m.Instance)
	if err == nil && spec.Pod != nil {
		var inspected podInspection
		inspected, err = spec.inspectPod(ctx, spec.Pod.Name)
		m.Infra = inspected.InfraContainerID
	}
	if err != nil {
		return err
	}
	return p.Base.Verify(ctx, s, m)
}
