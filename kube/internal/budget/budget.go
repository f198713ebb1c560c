// Package budget applies PodDisruptionBudgets to migrations. Any goroutine may call it.
package budget

import (
	"context"
	"slices"

	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
)

// Exhausted returns the name of a disruption budget that has no room for migrating or evicting a pod, or "".
//
// A migration keeps its pod available, so one at a time is always allowed; further ones must fit into the budget. An eviction
// must wait for all of them: while a pod and its replacement are both ready, the API server would allow one too many.
func Exhausted(ctx context.Context, kube client.Client, pod *corev1.Pod, all []v1alpha1.PodMigration, evicting bool) (string, error) {
	var budgets policyv1.PodDisruptionBudgetList
	if err := kube.List(ctx, &budgets, client.InNamespace(pod.Namespace)); err != nil {
		return "", err
	}
	for _, budget := range budgets.Items {
		selector, err := metav1.LabelSelectorAsSelector(budget.Spec.Selector)
		if err != nil || !selector.Matches(labels.Set(pod.Labels)) { // the API server ignores an invalid selector too
			continue
		}
		var pods corev1.PodList
		if err := kube.List(ctx, &pods, client.InNamespace(pod.Namespace), client.MatchingLabelsSelector{Selector: selector}); err != nil {
			return "", err
		}
		if moving, settled := count(pods.Items, all); moving > 0 && (evicting || settled <= budget.Status.DesiredHealthy) {
			return budget.Name, nil
		}
	}
	return "", nil
}

// count returns how many pods still have a freeze or a hand-over ahead, and how many others are ready.
func count(pods []corev1.Pod, all []v1alpha1.PodMigration) (moving, settled int32) {
	for _, pod := range pods {
		switch {
		case pod.DeletionTimestamp != nil:
		case slices.ContainsFunc(all, func(m v1alpha1.PodMigration) bool {
			handedOver := (m.Status.Phase == v1alpha1.Forwarding || m.Status.Phase == v1alpha1.Finishing) && m.Status.Lock == nil
			return m.Involves(pod.Name) && !handedOver
		}):
			moving++
		case podspec.Ready(&pod):
			settled++
		}
	}
	return moving, settled
}
