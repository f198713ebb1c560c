package controller

import (
	"cmp"
	"context"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/claims"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
	"github.com/pagurus-project/pagurus/migrate"
)

// predict finds, for a check, what admission and the scheduler would say about the replacement.
func (m *migration) predict(ctx context.Context, source *corev1.Pod) ([]v1alpha1.Finding, error) {
	wanted, err := m.replacement(source, podspec.Request{Name: m.firstName(source), Avoid: []string{source.Spec.NodeName}})
	if err != nil {
		return blocker(migrate.CodeWorkload, "", "%v", err), nil
	}
	pod := wanted.DeepCopy()
	if blockers, err := m.admitted(ctx, wanted, pod, m.kube.Create(ctx, pod, client.DryRunAll)); err != nil || len(blockers) > 0 {
		return blockers, err
	}
	unfit, _, err1 := m.unfitNodes(ctx)
	nodes, others, err2 := m.surroundings(ctx)
	if err := cmp.Or(err1, err2); err != nil {
		return nil, err
	}
	var reasons []string
	for _, name := range slices.Sorted(maps.Keys(nodes)) {
		if name == source.Spec.NodeName || name != cmp.Or(m.Spec.NodeName, name) {
			continue
		}
		why := cmp.Or(unfit[name], podspec.Unfit(pod, nodes[name]), podspec.Repelled(pod, nodes[name], others, nodes))
		err := m.eachVolume(ctx, "", func(c claims.Move, ctx context.Context) (err error) {
			if why == "" {
				why, err = c.Unavailable(ctx, nodes[name])
			}
			return err
		})
		if err == nil && why == "" {
			why, err = m.lacksRoom(ctx, pod, nodes[name])
		}
		if err != nil || why == "" {
			return nil, err
		}
		reasons = append(reasons, why)
	}
	return unschedulable(listOf(reasons)), nil
}

func unschedulable(why string) []v1alpha1.Finding {
	return blocker(migrate.CodeNoHost, "make room, or choose a node that the pod may run on", "the replacement pod cannot be scheduled: %s", why)
}

// surroundings returns all nodes, and the other pods of the namespace.
func (m *migration) surroundings(ctx context.Context) (map[string]*corev1.Node, []corev1.Pod, error) {
	var nodes corev1.NodeList
	var pods corev1.PodList
	err := cmp.Or(m.kube.List(ctx, &nodes), m.kube.List(ctx, &pods, client.InNamespace(m.Namespace)))
	byName := make(map[string]*corev1.Node)
	for i, n := range nodes.Items {
		byName[n.Name] = &nodes.Items[i]
	}
	return byName, slices.DeleteFunc(pods.Items, m.isOwn), err
}

func (m *migration) isOwn(pod corev1.Pod) bool {
	return pod.UID == m.status.Source.UID || metav1.IsControlledBy(&pod, m)
}

// lacksRoom counts the pods that the controller may list. The second step of a pod with volumes can use no other node, and preempts nothing.
func (m *migration) lacksRoom(ctx context.Context, pod *corev1.Pod, node *corev1.Node) (string, error) {
	var pods corev1.PodList
	there := client.MatchingFields{"spec.nodeName": node.Name}
	err := m.kube.List(ctx, &pods, there)
	if apierrors.IsForbidden(err) {
		err = m.kube.List(ctx, &pods, there, client.InNamespace(m.Namespace))
	}
	if m.hasVolumes() {
		return podspec.Full(pod, 2, node, slices.DeleteFunc(pods.Items, m.isOwn)), err
	}
	priority := func(p *corev1.Pod) int32 { return *cmp.Or(p.Spec.Priority, new(int32)) }
	return podspec.Full(pod, 1, node, slices.DeleteFunc(pods.Items, func(p corev1.Pod) bool { return priority(&p) < priority(pod) })), err
}
