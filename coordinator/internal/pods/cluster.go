// Package pods carries out the steps around the migration of a Kubernetes pod, by calling the agents.
// It keeps no state: the controller repeats a step until it succeeds. Any goroutine may call it.
package pods

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/internal/podop"
	"github.com/pagurus-project/pagurus/internal/wait"
)

// A Cluster is the agents that the leader can reach.
type Cluster struct {
	Hosts func() []string // that are alive, by name
	Agent func(host string) podop.Func

	// repointing admits one pod at a time. Both ends of a connection may have migrated, and they share its entries.
	repointing sync.Mutex
}

// askAll calls f for some hosts in parallel.
func askAll[T any](ctx context.Context, hosts []string, f func(ctx context.Context, host string) T) []T {
	const parallel, timeout = 64, 10 * time.Second
	answers := make([]T, len(hosts))
	var calls errgroup.Group
	calls.SetLimit(parallel)
	for i, host := range hosts {
		calls.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			answers[i] = f(ctx, host)
			return nil
		})
	}
	_ = calls.Wait() // none fails
	return answers
}

// tellAll runs an operation on the live hosts that support it.
func tellAll[In, Out any](ctx context.Context, c *Cluster, op podop.Op[In, Out], pod string, in In) error {
	return cmp.Or(askAll(ctx, c.Hosts(), func(ctx context.Context, host string) error {
		return c.unlessExempt(ctx, host, op.Do(ctx, c.Agent(host), pod, in))
	})...)
}

// unlessExempt ignores the refusal of a host that is too old for an operation, or is no Kubernetes node.
func (c *Cluster) unlessExempt(ctx context.Context, host string, err error) error {
	refusal := func(err error) bool { return err != nil && !errors.As(err, new(*api.Error)) }
	if refusal(err) && refusal(podop.Ready.Do(ctx, c.Agent(host), "", podop.None{})) {
		return nil
	}
	return unlessUnsupported(err)
}

func unlessUnsupported(err error) error {
	if podop.IsUnsupported(err) {
		return nil
	}
	return err
}

// Ready asks some hosts whether they can take pods.
func (c *Cluster) Ready(ctx context.Context, hosts []string) []api.PodHost {
	return askAll(ctx, hosts, func(ctx context.Context, host string) api.PodHost {
		if err := podop.Ready.Do(ctx, c.Agent(host), "", podop.None{}); err != nil {
			return api.PodHost{Name: host, Problem: err.Error()}
		}
		return api.PodHost{Name: host}
	})
}

// Step carries out one step.
func (c *Cluster) Step(ctx context.Context, step api.PodStep, t api.PodTransfer) (found api.PodConnections, err error) {
	from, to := c.Agent(t.From), c.Agent(t.To)
	switch step {
	case api.PodSurvey:
		return c.survey(ctx, t)
	case api.PodExpect:
		var containers []podop.Container
		for _, container := range t.Containers {
			containers = append(containers, podop.Container(container))
		}
		return found, podop.Expect.Do(ctx, to, t.ToPod, containers)
	case api.PodLink:
		return found, c.link(ctx, t)
	case api.PodRepoint:
		return c.repoint(ctx, t)
	case api.PodClose:
		redirected := c.redirect(ctx, t)
		closed := podop.Close.Do(ctx, from, t.FromPod, podop.None{})
		wait.Sleep(ctx, inFlightFor) // for handshakes that have begun
		if found, err = c.repoint(ctx, t); slices.Contains(c.Hosts(), t.From) {
			err = cmp.Or(closed, err)
		}
		return found, cmp.Or(err, redirected)
	case api.PodUnlink:
		lost, err := podop.Unlink.Call(ctx, to, t.ToPod, podop.None{})
		found.Stranded = describeAll(lost)
		return found, cmp.Or(err, podop.Save.Do(ctx, to, t.ToPod, podop.Plan{}))
	case api.PodEnd:
		return found, podop.End.Do(ctx, from, t.FromPod, podop.None{})
	case api.PodUndo:
		return found, podop.Undo.Do(ctx, from, t.FromPod, podop.Role{})
	case api.PodForget:
		return found, podop.Undo.Do(ctx, to, t.ToPod, podop.Role{Replacement: true})
	case api.PodRetain:
		return found, podop.Retain.Do(ctx, to, t.ToPod, t.Former)
	case api.PodReserve:
		why, err := podop.Reserve.Call(ctx, from, t.FromPod, t.FromAddress)
		return api.PodConnections{Unreserved: why}, err
	case api.PodDisown:
		return c.disown(ctx, t)
	case api.PodSever:
		reset, err := podop.Sever.Call(ctx, to, t.ToPod, t.From)
		return api.PodConnections{Reset: describeAll(reset)}, err
	case api.PodVacate:
		return found, tellAll(ctx, c, podop.Sever, "", t.From)
	case api.PodToken:
		lacks, err := podop.LacksToken.Call(ctx, to, t.ToPod, podop.None{})
		return api.PodConnections{LacksToken: lacks}, err
	case api.PodInspect:
		s, err := podop.Inspect.Call(ctx, from, t.FromPod, podop.None{})
		return api.PodConnections{Fenced: s.Fenced, Departed: s.Departed, Arrived: s.Arrived}, err
	}
	return found, fmt.Errorf("unknown step %q", step)
}

func (c *Cluster) link(ctx context.Context, t api.PodTransfer) error {
	from, err1 := podop.Locate.Call(ctx, c.Agent(t.From), t.FromPod, podop.None{})
	to, err2 := podop.Locate.Call(ctx, c.Agent(t.To), t.ToPod, podop.None{})
	if err := cmp.Or(err1, err2); err != nil || !from.Pod.Is4() || !to.Pod.Is4() {
		return cmp.Or(err, errors.New("the pod or its replacement has ended, or has no IPv4 address"))
	}
	source := podop.Tunnel{From: from, To: to}
	_, _ = rand.Read(source.Key[:]) // never fails
	replacement := source
	if source.Source = true; t.From == t.To {
		source.Twin, replacement.Twin = t.ToPod, t.FromPod
	}
	if err := podop.Link.Do(ctx, c.Agent(t.From), t.FromPod, source); err != nil {
		return err
	}
	return podop.Link.Do(ctx, c.Agent(t.To), t.ToPod, replacement)
}
