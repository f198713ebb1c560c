package controller

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
)

// attemptGap is the longest pause between two attempts of one drain. cluster-autoscaler returns to a node after five minutes.
const attemptGap = 10 * time.Minute

// Attempts returns the PodMigrations with which the current drain has failed to move a pod, latest first.
func Attempts(all []v1alpha1.PodMigration, podUID string) []v1alpha1.PodMigration {
	failed := slices.DeleteFunc(slices.Clone(all), func(m v1alpha1.PodMigration) bool {
		return m.Spec.PodUID != podUID || m.Labels[v1alpha1.EvictionLabel] == "" || !m.Status.Phase.Final()
	})
	slices.SortFunc(failed, func(a, b v1alpha1.PodMigration) int { return b.Status.Since.Compare(a.Status.Since.Time) })
	next := time.Now()
	for i, m := range failed {
		if next.Sub(m.Status.Since.Time) > attemptGap {
			return failed[:i]
		}
		next = m.CreationTimestamp.Time
	}
	return failed
}

// Returned says why the current drain has brought a pod back to its node, or returns "".
func Returned(all []v1alpha1.PodMigration, pod *corev1.Pod) string {
	if !podspec.KeepsName(pod) { // it has been annotated since
		return ""
	}
	for _, m := range all {
		if s := m.Status; s.Pod.UID == pod.UID && s.Pod.Node == s.Source.Node && m.Annotations[AwaitedAnnotation] != "" && time.Since(s.Since.Time) < attemptGap {
			return s.Message
		}
	}
	return ""
}

// drainWaits reports that the first node's drain has not completed, so that a pod may still return there.
func (m *migration) drainWaits(ctx context.Context) (bool, error) {
	const betweenEvictions = 20 * time.Second
	node, err := m.node(ctx, m.status.Source.Node)
	last, _ := time.Parse(time.RFC3339, m.Annotations[AwaitedAnnotation]) // long ago, without a drain
	return podspec.NodeReady(node) && time.Since(last) < betweenEvictions, err
}

func (m *migration) evicts() bool { return m.Labels[v1alpha1.EvictionLabel] != "" }

// placement returns the node for the step's replacement, or else those that the scheduler must avoid.
func (m *migration) placement(ctx context.Context) (node string, avoid []string, err error) {
	if m.step.Number == 1 && m.Spec.NodeName != "" {
		return m.Spec.NodeName, nil, nil
	}
	if m.step.Number > 1 && m.hasVolumes() {
		return m.step.Source.Node, nil, nil
	}
	if m.returns(m.step.Number) {
		return m.status.Source.Node, nil, nil
	}
	if m.step.Number > 1 { // to get its name back, a pod tries its own node and the others in turn; the others first, if its own is being drained
		own, err := m.node(ctx, m.step.Source.Node)
		if err != nil || (m.step.Number%2 == 0) != own.Spec.Unschedulable {
			return m.step.Source.Node, nil, err
		}
	}
	unfit, _, err := m.unfitNodes(ctx)
	avoid = append(slices.Sorted(maps.Keys(unfit)), m.step.Source.Node)
	if m.step.Number > 1 && m.step.Number < returnStep {
		avoid = append(avoid, m.status.Source.Node)
	}
	if err != nil || !m.evicts() || m.step.Number > 1 {
		return "", avoid, err
	}
	var all v1alpha1.PodMigrationList
	err = m.kube.List(ctx, &all, client.InNamespace(m.Namespace))
	for _, attempt := range Attempts(all.Items, m.Spec.PodUID) {
		if attempt.Status.Step.Replacement.Node == "" { // no node was left, so each gets another turn
			break
		}
		avoid = append(avoid, attempt.Status.Step.Replacement.Node)
	}
	return "", avoid, err
}

const (
	// scheduleTimeout is how long the scheduler may find no node.
	scheduleTimeout = 10 * time.Second
	// restartTimeout replaces it while a ready node lacks its agent, which may be restarting.
	restartTimeout = 30 * time.Second
)

// outdated reports an unscheduled replacement that avoids a node which has become usable. A pod's affinity cannot be changed.
func outdated(replacement *corev1.Pod, avoid []string) bool {
	return replacement.Spec.NodeName == "" && slices.ContainsFunc(podspec.Avoided(replacement), func(node string) bool { return !slices.Contains(avoid, node) })
}

// awaitNode waits for the scheduler, and refuses the step if it finds no node.
func (m *migration) awaitNode(ctx context.Context, source, replacement *corev1.Pod) error {
	scheduled, age := podspec.Condition(replacement, corev1.PodScheduled), time.Since(replacement.CreationTimestamp.Time)
	if scheduled.Reason == corev1.PodReasonUnschedulable {
		if err := m.ignoreSource(ctx, source, replacement); err != nil {
			return err
		}
	}
	if m.copiesVolumes() {
		if waits, err := m.awaitVolumes(ctx, scheduled); waits {
			return err
		}
	}
	if scheduled.Reason != corev1.PodReasonUnschedulable || replacement.Status.NominatedNodeName != "" || age < scheduleTimeout {
		return waitFor("the scheduler")
	}
	why, _, _ := strings.Cut(scheduled.Message, ". ")
	if len(podspec.Avoided(replacement)) > 0 {
		if age < restartTimeout && m.mayLackAgents(ctx) {
			return waitFor("the scheduler, or the agent of another node")
		}
		unfit, _, err1 := m.unfitNodes(ctx)
		_, avoid, err2 := m.placement(ctx)
		if err := cmp.Or(err1, err2); err != nil {
			return err
		} else if outdated(replacement, avoid) {
			m.step.Replacement.UID = "" // create replaces it
			return nil
		} else if len(unfit) > 0 {
			why += "; " + listOf(slices.Sorted(maps.Values(unfit)))
		}
	}
	return m.refuse(unschedulable(why))
}
