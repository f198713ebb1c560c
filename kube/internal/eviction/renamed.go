package eviction

import (
	"context"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
)

// A drain lists a node's pods once, and then evicts them by name. A pod that keeps its name breaks that in two ways: the
// name may come to mean a pod on another node, and a temporary pod may hand its processes to one that the drain has not listed.

const (
	// renamedFor covers the next retry of a drain.
	renamedFor = 20 * time.Second
	// longLingerSeconds is the second linger time from which a drain does not wait for it. It does not involve the drained node.
	longLingerSeconds = 30
)

// justArrived reports a name whose pod has just left the node that the eviction was meant for.
func (w *Webhook) justArrived(ctx context.Context, pod *corev1.Pod, all []v1alpha1.PodMigration) (bool, error) {
	if !slices.ContainsFunc(all, func(m v1alpha1.PodMigration) bool {
		s := m.Status
		arrived := s.Phase.Final() && time.Since(s.Since.Time) < renamedFor || s.Phase == v1alpha1.Forwarding && s.Step.LingerSeconds >= longLingerSeconds
		return arrived && m.Spec.PodName == pod.Name && s.Pod.UID == pod.UID && s.Pod.Node != s.Source.Node
	}) {
		return false, nil
	}
	var node corev1.Node
	err := w.Client.Get(ctx, client.ObjectKey{Name: pod.Spec.NodeName}, &node)
	return !node.Spec.Unschedulable, err
}

// evictHeir evicts the pod that has taken a temporary pod's processes on the same node. It returns that pod's name until it has left.
func (w *Webhook) evictHeir(ctx context.Context, key client.ObjectKey) (string, error) {
	var all v1alpha1.PodMigrationList
	err := w.Client.List(ctx, &all, client.InNamespace(key.Namespace))
	at := slices.IndexFunc(all.Items, func(m v1alpha1.PodMigration) bool {
		s := m.Status
		return s.Step.Number > 1 && s.Step.Source.Name == key.Name && s.Pod.Name != key.Name && s.Pod.Node == s.Step.Source.Node
	})
	if at < 0 {
		return "", err
	}
	heir, pod := all.Items[at].Status.Pod, new(corev1.Pod)
	if slices.ContainsFunc(all.Items, func(m v1alpha1.PodMigration) bool { return m.Involves(heir.Name) && m.Spec.PodUID == string(heir.UID) }) {
		return heir.Name, nil
	}
	if err := w.Client.Get(ctx, client.ObjectKey{Namespace: key.Namespace, Name: heir.Name}, pod); err != nil || pod.UID != heir.UID {
		return "", client.IgnoreNotFound(err)
	}
	return heir.Name, w.Client.SubResource("eviction").Create(ctx, pod, &policyv1.Eviction{DeleteOptions: metav1.NewPreconditionDeleteOptions(string(heir.UID))})
}
