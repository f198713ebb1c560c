package podspec

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	requests "k8s.io/component-helpers/resource"
	scheduling "k8s.io/component-helpers/scheduling/corev1"
	"k8s.io/component-helpers/scheduling/corev1/nodeaffinity"
)

// These functions predict the scheduler and the kubelet. Each returns why a pod certainly cannot run on a node, or "".

// Unfit looks at the node's taints and labels.
func Unfit(pod *corev1.Pod, node *corev1.Node) string {
	taints := slices.Clone(node.Spec.Taints)
	if node.Spec.Unschedulable { // its taint comes a moment later
		taints = append(taints, corev1.Taint{Key: corev1.TaintNodeUnschedulable, Effect: corev1.TaintEffectNoSchedule})
	}
	binding := func(t *corev1.Taint) bool { return t.Effect != corev1.TaintEffectPreferNoSchedule }
	if taint, found := scheduling.FindMatchingUntoleratedTaint(logr.Discard(), taints, pod.Spec.Tolerations, binding, true); taint.Key == corev1.TaintNodeUnschedulable {
		return node.Name + " is cordoned"
	} else if found {
		return fmt.Sprintf("%s has the untolerated taint %s", node.Name, taint.Key)
	}
	if matches, err := nodeaffinity.GetRequiredNodeAffinity(pod).Match(node); err == nil && !matches {
		return node.Name + " does not match the pod's node selector or affinity"
	}
	return ""
}

// Repelled looks at the required affinities between the pod and others of its namespace.
func Repelled(pod *corev1.Pod, node *corev1.Node, others []corev1.Pod, nodes map[string]*corev1.Node) string {
	near := func(term corev1.PodAffinityTerm, other *corev1.Pod) bool {
		domain, labelled := node.Labels[term.TopologyKey]
		return labelled && !Ended(other) && nodes[other.Spec.NodeName] != nil && nodes[other.Spec.NodeName].Labels[term.TopologyKey] == domain
	}
	local := func(term corev1.PodAffinityTerm) bool {
		return term.NamespaceSelector == nil && len(term.Namespaces) == 0
	}
	for _, other := range others {
		repels := func(holder, target *corev1.Pod) bool {
			return slices.ContainsFunc(antiAffinity(&holder.Spec), func(term corev1.PodAffinityTerm) bool {
				applies := local(term) || slices.Contains(term.Namespaces, pod.Namespace) || term.NamespaceSelector != nil && selects(term.NamespaceSelector, new(corev1.Pod))
				return applies && near(term, &other) && selects(term.LabelSelector, target)
			})
		}
		if repels(pod, &other) || repels(&other, pod) {
			return fmt.Sprintf("an anti-affinity with pod %s excludes %s", other.Name, node.Name)
		}
	}
	for _, term := range cmp.Or(cmp.Or(pod.Spec.Affinity, new(corev1.Affinity)).PodAffinity, new(corev1.PodAffinity)).RequiredDuringSchedulingIgnoredDuringExecution {
		attracts := func(other corev1.Pod) bool { return near(term, &other) && selects(term.LabelSelector, &other) }
		if local(term) && !selects(term.LabelSelector, pod) && !slices.ContainsFunc(others, attracts) {
			return node.Name + " does not match the pod's affinity for other pods"
		}
	}
	return ""
}

// Full looks at the requests of some copies of the pod, and of the node's other pods.
func Full(pod *corev1.Pod, copies int, node *corev1.Node, others []corev1.Pod) string {
	requestsOf := func(p *corev1.Pod) corev1.ResourceList {
		all := requests.PodRequests(p, requests.PodResourcesOptions{})
		all[corev1.ResourcePods] = resource.MustParse("1")
		return all
	}
	own, pods := requestsOf(pod), append(slices.Repeat([]corev1.Pod{*pod}, copies), others...)
	for _, name := range slices.Sorted(maps.Keys(own)) {
		var sum resource.Quantity
		for _, p := range pods {
			if !Ended(&p) {
				sum.Add(requestsOf(&p)[name])
			}
		}
		if limit, known := node.Status.Allocatable[name]; known && sum.Cmp(limit) > 0 {
			return fmt.Sprintf("%s has no room for %d such pods: %s would be %v of %v", node.Name, copies, name, &sum, &limit)
		}
	}
	return ""
}
