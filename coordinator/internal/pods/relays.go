package pods

import (
	"context"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/internal/podop"
)

// passRelays tells the replacement's agent which connections need the source's node, or that of an earlier migration.
func (c *Cluster) passRelays(ctx context.Context, t api.PodTransfer, node, replacement netip.Addr, paths []path) error {
	all, err := podop.Relays.Call(ctx, c.Agent(t.From), t.FromPod, podop.None{})
	if unlessUnsupported(err) != nil {
		return err
	}
	latest := podop.Relay{Node: t.From, Address: node}
	for _, p := range paths {
		if p.relayed {
			latest.Flows = append(latest.Flows, podop.Flow{Local: p.first.Local, Remote: p.first.Remote})
		}
	}
	all = slices.DeleteFunc(append(all, latest), func(r podop.Relay) bool { return r.Node == t.To || len(r.Flows) == 0 })
	for _, r := range all {
		for i := range r.Flows {
			r.Flows[i].Local = withAddress(r.Flows[i].Local, replacement)
		}
	}
	return unlessUnsupported(podop.AddRelays.Do(ctx, c.Agent(t.To), t.ToPod, all))
}
