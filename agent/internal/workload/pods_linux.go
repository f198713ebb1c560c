package workload

import (
	"context"
	"log/slog"

	"github.com/pagurus-project/pagurus/agent/internal/engine/worker"
	"github.com/pagurus-project/pagurus/agent/internal/workload/kubernetes"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// OperatePod is the host's [podop.Func].
func (m *Managers) OperatePod(ctx context.Context, op, pod string, argument []byte) ([]byte, error) {
	if err := m.refuse(migrate.Options{}, m.Users); err != nil {
		return nil, err
	}
	return m.pods.Serve(ctx, op, pod, argument)
}

// WatchPods runs [kubernetes.Manager.WatchRelays].
func (m *Managers) WatchPods(ctx context.Context, log *slog.Logger) {
	if m.host.Dir != "" {
		kubernetes.New(oci.Gates{Host: m.host}).WatchRelays(ctx, log)
	}
}

// usePodVolumes has the first container's worker copy into the empty volumes that the kubelet has mounted.
func (a *arrival) usePodVolumes() error {
	first, main := a.members[0], a.members[0].sandbox.Main()
	return first.update(func() error {
		for _, v := range main.InPlace {
			first.plan.View.Volumes = append(first.plan.View.Volumes, worker.Volume{Name: v.Name, Host: main.Dirs[v.Name], Covered: v.Covered})
		}
		return nil
	})
}

// readdressPod is readdress for the containers of a replacement pod, which all have its address.
func (a *arrival) readdressPod() error {
	own, _, err := addressesOf(a.members[0].sandbox.Main().Placeholder)
	if err != nil {
		return err
	}
	for _, i := range a.members {
		if i.sandbox.Network == nil || len(own) != 1 || !own[0].Addr().Is4() {
			return sandbox.Refusef("configure the network plugin alike on both nodes", "the replacement pod has the addresses %v instead of a single IPv4 address", own)
		}
		i.plan.Network = &image.WorkloadNetwork{Addresses: own}
		i.readdressing = image.Readdressing{i.sandbox.Network.Addresses[0].Addr(): own[0].Addr()}
	}
	return nil
}
