package controller

import (
	"cmp"
	"context"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
	"github.com/pagurus-project/pagurus/migrate"
)

// After the commit, a pod whose volumes were copied cannot leave its new node. A trial pod therefore shows beforehand that
// the second step can work there: the node has room, and the storage driver mounts a volume twice, which CSI does not require.

// trialTimeout is how long the kubelet gets to mount volumes that the node already has.
const trialTimeout = time.Minute

func (m *migration) trialName() string { return "pagurus-trial-" + string(m.UID) }

// trial reports whether the phase may go on.
func (m *migration) trial(ctx context.Context, replacement *corev1.Pod) (bool, error) {
	if !m.copiesVolumes() || m.step.Tried {
		err := m.endTrial(ctx)
		return err == nil, err
	}
	switch pod, err := m.pod(ctx, v1alpha1.Pod{Name: m.trialName()}); {
	case err != nil:
		return false, err
	case pod == nil:
		return false, m.startTrial(ctx, replacement)
	case deleted(pod):
	case podspec.Ended(pod):
		return false, m.refuse(unschedulable(pod.Spec.NodeName + " has no room for 2 such pods: " + pod.Status.Message))
	case pod.Status.PodIP != "": // the kubelet creates the sandbox after it has mounted the volumes
		m.step.Tried = true
		m.r.Hold("tried")
	case time.Since(pod.CreationTimestamp.Time) > trialTimeout:
		return false, m.refuse(blocker(migrate.CodeWorkload, "the storage driver must let two pods of one node share a volume; see kubectl events -n "+m.Namespace,
			"a second pod on %s has not mounted the new volumes within %v", pod.Spec.NodeName, trialTimeout))
	}
	return false, waitFor("a trial of the second step")
}

func (m *migration) startTrial(ctx context.Context, replacement *corev1.Pod) error {
	pod, err := podspec.Trial(replacement, m.trialName(), m.asOwner())
	if err == nil {
		err = m.kube.Create(ctx, pod)
	}
	if m.step.Tried = apierrors.IsForbidden(err) || apierrors.IsInvalid(err) || apierrors.IsBadRequest(err); !m.step.Tried {
		return err
	}
	m.warn(finding(migrate.CodeRecreated, "", "the second step was not tried beforehand: %v", err)) // it needs no quota for a third pod
	return nil
}

// endTrial returns nil once there is no trial pod.
func (m *migration) endTrial(ctx context.Context) error {
	if !m.copiesVolumes() {
		return nil
	}
	pod, err := m.pod(ctx, v1alpha1.Pod{Name: m.trialName()})
	if pod == nil || !metav1.IsControlledBy(pod, m) {
		return err
	}
	return cmp.Or(m.delete(ctx, pod, time.Second), waitFor("a trial of the second step"))
}
