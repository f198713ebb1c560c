package pods

import (
	"cmp"
	"context"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/internal/podop"
)

// SetAliases replaces the aliases of some hosts.
func (c *Cluster) SetAliases(ctx context.Context, hosts []string, all []api.PodAlias) (result api.PodAliasResult) {
	for _, r := range askAll(ctx, hosts, func(ctx context.Context, host string) api.PodAliasResult {
		aliases := make([]podop.Alias, len(all))
		for i, a := range all {
			if aliases[i] = (podop.Alias{Address: a.Address, Target: a.Target}); a.Host == host {
				aliases[i].Range, aliases[i].Reserved = a.Range, true
			}
		}
		lost, err := podop.SetAliases.Call(ctx, c.Agent(host), "", aliases)
		if c.unlessExempt(ctx, host, err) != nil {
			return api.PodAliasResult{Failed: []api.PodHost{{Name: host, Problem: err.Error()}}}
		}
		return api.PodAliasResult{Lost: slices.DeleteFunc(lost, func(address netip.Addr) bool { // a host speaks only for its own
			return !slices.ContainsFunc(aliases, func(a podop.Alias) bool { return a.Reserved && a.Address == address })
		})}
	}) {
		result.Lost, result.Failed = append(result.Lost, r.Lost...), append(result.Failed, r.Failed...)
	}
	return result
}

// disown resets the connections whose peers know a pod by an address that it has lost, as a restart would.
func (c *Cluster) disown(ctx context.Context, t api.PodTransfer) (found api.PodConnections, err error) {
	c.repointing.Lock()
	defer c.repointing.Unlock()
	flows, err := podop.Flows.Call(ctx, c.Agent(t.To), t.ToPod, podop.None{})
	if err != nil {
		return found, err
	}
	paths, unsure, err := c.trace(ctx, api.PodTransfer{From: t.To, FromPod: t.ToPod}, podop.TraceRequest{Flows: flows})
	if err := cmp.Or(err, unsure); err != nil {
		return found, err
	}
	var stale []podop.Flow
	for _, p := range paths {
		if p.last.WireLocal.Addr() == t.FromAddress {
			stale = append(stale, podop.Flow{Local: p.first.Local, Remote: p.first.Remote})
		}
	}
	return api.PodConnections{Reset: describeAll(stale)}, podop.Reset.Do(ctx, c.Agent(t.To), t.ToPod, stale)
}

// redirect repoints UDP flows on all hosts.
func (c *Cluster) redirect(ctx context.Context, t api.PodTransfer) error {
	to, err := podop.Locate.Call(ctx, c.Agent(t.To), t.ToPod, podop.None{})
	if err != nil || !to.Pod.IsValid() || !t.FromAddress.IsValid() {
		return err
	}
	return tellAll(ctx, c, podop.Redirect, t.ToPod, podop.Redirection{From: t.FromAddress, To: to.Pod})
}
