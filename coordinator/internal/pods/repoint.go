package pods

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/internal/podop"
	"github.com/pagurus-project/pagurus/internal/wait"
)

// inFlightFor is how long a packet may still be on a path that is no longer used.
const inFlightFor = 300 * time.Millisecond

func (c *Cluster) survey(ctx context.Context, t api.PodTransfer) (api.PodConnections, error) {
	flows, err := podop.Flows.Call(ctx, c.Agent(t.From), t.FromPod, podop.None{})
	if err != nil || len(flows) == 0 {
		return api.PodConnections{}, err
	}
	paths, _, err := c.trace(ctx, t, podop.TraceRequest{Flows: flows})
	return summarize(flows, paths), err
}

// trace follows connections from the source pod to the nodes of their peers. unsure is the error of a node that may have had one.
func (c *Cluster) trace(ctx context.Context, t api.PodTransfer, r podop.TraceRequest) (paths []path, unsure, err error) {
	traced, err := podop.Trace.Call(ctx, c.Agent(t.From), t.FromPod, r)
	if err != nil {
		return nil, nil, err
	}
	var leaving []podop.Flow
	for _, e := range traced {
		if leavesNode(e) {
			leaving = append(leaving, podop.Flow{Local: e.WireLocal, Remote: e.WireRemote})
		}
	}
	claims := askAll(ctx, c.Hosts(), func(ctx context.Context, host string) (answer claim) {
		if answer.host = host; host != t.From && len(leaving) > 0 {
			answer.entries, answer.err = podop.Claim.Call(ctx, c.Agent(host), t.FromPod, leaving)
		}
		return answer
	})
	paths = pathsOf(t.From, traced, claims)
	if slices.ContainsFunc(paths, func(p path) bool { return p.relayed && leavesNode(p.first) }) {
		for _, answer := range claims {
			if _, silent := errors.AsType[*api.Error](answer.err); silent {
				unsure = answer.err
			}
		}
	}
	return paths, unsure, nil
}

func (c *Cluster) repoint(ctx context.Context, t api.PodTransfer) (none api.PodConnections, err error) {
	c.repointing.Lock()
	defer c.repointing.Unlock()
	ctx = context.WithoutCancel(ctx) // a controller that dies should not leave a plan half done
	if err := c.finishPending(ctx, t); err != nil {
		return none, err
	}
	flows, err := podop.Forwarded.Call(ctx, c.Agent(t.To), t.ToPod, podop.None{})
	if err != nil || len(flows) == 0 {
		return none, err
	}
	old, err := podop.Locate.Call(ctx, c.Agent(t.From), t.FromPod, podop.None{})
	if err != nil {
		return none, err
	}
	// A source that was deleted by force has no sandbox, but its node still has the entries.
	address, former := flows[0].Local.Addr(), cmp.Or(old.Pod, t.FromAddress)
	if !former.IsValid() {
		return summarize(flows, nil), nil
	}
	for i := range flows {
		flows[i].Local = withAddress(flows[i].Local, former)
	}
	paths, unsure, err := c.trace(ctx, t, podop.TraceRequest{Flows: flows, New: address})
	if err := cmp.Or(err, unsure); err != nil { // gossip soon drops a node that is down
		return none, err
	}
	if err := c.passRelays(ctx, t, old.Host, address, paths); err != nil {
		return none, err
	}
	plan := planOf(t, address, paths)
	if err := podop.Save.Do(ctx, c.Agent(t.To), t.ToPod, plan); err != nil {
		return none, err
	}
	return summarize(flows, paths), c.carryOut(ctx, t.To, plan)
}

// finishPending completes the plans that an earlier attempt has left, whose entries would otherwise be
// read half changed. Only a failure of this pod's own plan is an error.
func (c *Cluster) finishPending(ctx context.Context, t api.PodTransfer) error {
	type pending struct {
		host  string
		plans []podop.Plan
		err   error
	}
	own := error(&api.Error{Status: http.StatusBadGateway, Code: api.CodeUnreachable, Detail: "the agent on " + t.To + " is down"})
	for _, p := range askAll(ctx, c.Hosts(), func(ctx context.Context, host string) pending {
		plans, err := podop.Pending.Call(ctx, c.Agent(host), "", podop.None{})
		return pending{host, plans, err}
	}) {
		if p.host == t.To {
			own = p.err
		}
		for _, plan := range p.plans {
			if err := c.carryOut(ctx, p.host, plan); plan.Pod == t.ToPod {
				own = err
			}
		}
	}
	return own
}

// carryOut applies the saved plan of a pod on a host, and saves the batches that have failed.
func (c *Cluster) carryOut(ctx context.Context, host string, plan podop.Plan) error {
	errs := make([]error, len(plan.Batches))
	for i, b := range plan.Batches {
		errs[i] = c.apply(ctx, host, plan.Pod, b)
	}
	wait.Sleep(ctx, inFlightFor)
	left := podop.Plan{Pod: plan.Pod}
	for i, b := range plan.Batches {
		for node, changes := range b.Changes {
			if errs[i] == nil {
				errs[i] = podop.Settle.Do(ctx, c.Agent(node), plan.Pod, changes)
			}
		}
		if errs[i] != nil {
			left.Batches = append(left.Batches, b)
		}
	}
	return cmp.Or(podop.Save.Do(ctx, c.Agent(host), plan.Pod, left), cmp.Or(errs...))
}

// apply changes the peers' node last, because that starts to use the new path.
func (c *Cluster) apply(ctx context.Context, host, pod string, b podop.Batch) error {
	others := slices.DeleteFunc(slices.Sorted(maps.Keys(b.Changes)), func(node string) bool { return node == b.Peer })
	for _, node := range append(others, b.Peer) {
		if err := podop.Apply.Do(ctx, c.Agent(node), pod, b.Changes[node]); err != nil {
			return err
		}
	}
	return podop.Switch.Do(ctx, c.Agent(host), pod, b.Flows)
}
