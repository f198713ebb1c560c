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
		closed := podop.Close.Do(ctx, from, t.FromPod, podop.None{})
		wait.Sleep(ctx, inFlightFor) // for handshakes that have begun
		if found, err = c.repoint(ctx, t); slices.Contains(c.Hosts(), t.From) {
			err = cmp.Or(closed, err)
		}
		return found, err
	case api.PodUnlink:
		lost, err := podop.Unlink.Call(ctx, to, t.ToPod, podop.None{})
		for _, f := range lost {
			found.Stranded = append(found.Stranded, describe(f.Local, f.Remote))
		}
		return found, cmp.Or(err, podop.Save.Do(ctx, to, t.ToPod, podop.Plan{}))
	case api.PodEnd:
		return found, podop.End.Do(ctx, from, t.FromPod, podop.None{})
	case api.PodUndo:
		return found, podop.Undo.Do(ctx, from, t.FromPod, podop.Role{})
	case api.PodForget:
		return found, podop.Undo.Do(ctx, to, t.ToPod, podop.Role{Replacement: true})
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
