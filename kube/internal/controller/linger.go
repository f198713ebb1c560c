package controller

import (
	"context"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
)

const (
	// tokenLinger is the interval at which clients of the API server reread their token.
	tokenLinger = time.Minute
	// addressLinger covers the cache of cluster DNS, and the health checks of a load balancer.
	addressLinger = 30 * time.Second
)

// linger returns how long the source must outlive the hand-over. kept says that its address becomes an alias.
func (m *migration) linger(ctx context.Context, replacement *corev1.Pod, kept bool) time.Duration {
	switch {
	case m.Spec.LingerSeconds != nil:
		return time.Duration(*m.Spec.LingerSeconds) * time.Second
	case m.r.Linger >= 0:
		return m.r.Linger
	case replacement == nil:
		return 0
	case podspec.MountsToken(replacement) && m.mayHoldToken(ctx):
		return tokenLinger
	case !kept || m.mayHaveBalancer(ctx, replacement) || m.mayLackAgents(ctx):
		return addressLinger
	}
	return 0
}

func (m *migration) mayHoldToken(ctx context.Context) bool {
	found, err := m.tell(ctx, api.PodToken)
	return err != nil || !found.LacksToken
}

// mayHaveBalancer reports signs of a load balancer outside the cluster, which knows no aliases.
func (m *migration) mayHaveBalancer(ctx context.Context, pod *corev1.Pod) bool {
	var all corev1.ServiceList
	err := m.kube.List(ctx, &all, client.InNamespace(m.Namespace))
	balanced := slices.ContainsFunc(all.Items, func(s corev1.Service) bool {
		selects := len(s.Spec.Selector) > 0 && labels.SelectorFromSet(s.Spec.Selector).Matches(labels.Set(pod.Labels))
		return selects && (s.Spec.Type == corev1.ServiceTypeLoadBalancer || s.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal)
	})
	return err != nil || balanced ||
		slices.ContainsFunc(pod.Spec.ReadinessGates, func(g corev1.PodReadinessGate) bool { return g.ConditionType != podspec.ReadinessGate }) ||
		slices.ContainsFunc(pod.Spec.Containers, func(c corev1.Container) bool { return c.Lifecycle != nil && c.Lifecycle.PreStop != nil })
}

// mayLackAgents reports a running node that does not learn aliases.
func (m *migration) mayLackAgents(ctx context.Context) bool {
	unfit, _, err := m.unfitNodes(ctx)
	for name := range unfit {
		node, err := m.node(ctx, name)
		if err != nil || podspec.NodeReady(node) {
			return true
		}
	}
	return err != nil
}
